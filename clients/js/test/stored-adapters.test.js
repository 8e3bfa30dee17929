// The adapters read the keys that each release wrote with write-stored-adapters.js.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { Dayfly } from "dayfly";
import { LONG_TIMEOUTS } from "./partition.js";
import { setting, TEST_TIMEOUT_MS, up } from "./servers.js";
import {
  ALGORITHMS,
  CACHED,
  COMPRESSED,
  EXPORT,
  expressSite,
  HITS,
  LIMIT,
  MANIFEST,
  NAMESPACES,
  openCache,
  openFlags,
  openLimiter,
  usersWithCheckout,
} from "./stored-adapters.js";

const STORED = fileURLToPath(new URL("../../../tests/fixtures/stored", import.meta.url));
const RELEASES = readdirSync(STORED).filter((name) => existsSync(join(STORED, name, "adapters")));

test("there is a fixture with every kind of key", () => {
  const manifests = RELEASES.map((release) => JSON.parse(readFileSync(join(STORED, release, "adapters", MANIFEST))));
  assert(manifests.some((manifest) => manifest.express.with_draft && manifest.has_compressed_value));
});

for (const release of RELEASES) {
  test(`the keys that ${release} wrote`, async (t) => {
    const read = (name) => readFileSync(join(STORED, release, "adapters", name), "utf8");
    const manifest = JSON.parse(read(MANIFEST));
    const input = asIfWrittenNow(read(EXPORT), manifest.written_at);
    const { url } = await up(t, "--replicas", "1");
    execFileSync(setting("DAYFLY"), ["import", "-", "--url", url], { input, timeout: TEST_TIMEOUT_MS });
    const db = new Dayfly(url, LONG_TIMEOUTS);
    const site = await expressSite(t, db);

    if (manifest.express.with_draft) {
      await t.test("a session with a draft stays valid without it", async () => {
        const { cookie } = manifest.express.with_draft;
        assert.deepEqual((await site.get("/visit", cookie)).data, { user: "carl", visits: 1 });
        await site.get("/logout", cookie);
      });
    }

    await t.test("a login is valid until its logout", async () => {
      const { id, cookie } = manifest.express.logged_in;
      assert.deepEqual(Object.keys(await site.store.all()), [id]);
      for (const visits of [2, 3]) {
        assert.deepEqual(await site.get("/visit", cookie), { data: { user: "anna", visits }, cookie });
      }
      await site.get("/logout", cookie);
      assert.deepEqual((await site.get("/visit", cookie)).data, {});
    });

    await t.test("a logged-out session stays logged out, even after a late save", async () => {
      const { id, cookie } = manifest.express.logged_out;
      assert.deepEqual((await site.get("/visit", cookie)).data, {});
      await site.store.set(id, { cookie: {}, user: "ben", visits: 0 });
      assert.deepEqual((await site.get("/visit", cookie)).data, {});
    });

    await t.test("the counts of express-rate-limit continue", async () => {
      for (const [id, hits] of HITS) {
        const path = `/limited/${encodeURIComponent(id)}`;
        for (let remaining = LIMIT - hits - 1; remaining >= 0; remaining--) {
          assert.deepEqual((await site.get(path)).data, { remaining });
        }
        assert((await site.get(path)).isLimited);
      }
    });

    for (const algorithm of ALGORITHMS) {
      await t.test(`the counts of a ${algorithm} limiter continue`, async () => {
        const limiter = openLimiter(db, algorithm);
        for (const [id, hits] of HITS) {
          assert.equal((await limiter.peek(id)).remaining, LIMIT - hits);
          assert.equal((await limiter.hit(id, { cost: LIMIT - hits })).allowed, true);
          assert.equal((await limiter.hit(id)).allowed, false);
        }
      });
    }

    for (const namespace of NAMESPACES) {
      await t.test(`Keyv reads, lists and replaces the values in the namespace ${namespace}`, async () => {
        const cache = openCache(db, namespace);
        assert.deepEqual(await entriesOf(cache), new Map(CACHED.map(({ key, value }) => [key, value])));
        for (const { key, value } of CACHED) {
          assert.deepEqual(await cache.get(key), value);
          await cache.set(key, "new");
        }
        assert.deepEqual(await entriesOf(cache), new Map(CACHED.map(({ key }) => [key, "new"])));
      });
    }

    if (manifest.has_compressed_value) {
      await t.test("Keyv reads, lists and replaces a compressed value", async () => {
        const { namespace, key, value } = COMPRESSED;
        const cache = openCache(db, namespace);
        assert.equal(await cache.get(key), value);
        assert.deepEqual(await entriesOf(cache), new Map([[key, value]]));
        await cache.set(key, `${value}!`);
        assert.equal(await cache.get(key), `${value}!`);
      });
    }

    await t.test("flags keep their values and can be changed", async (t) => {
      const flags = await openFlags(t, db);
      assert.deepEqual(await usersWithCheckout(flags), manifest.users_with_checkout);
      assert.equal(await flags.getStringValue("theme", ""), "dark");
      assert.equal(await flags.getBooleanValue("search", false), true);
      assert.equal(await flags.getBooleanValue("uploads", true), false);

      await db.lwwregister("flags/checkout").set({ value: false, overrides: { 7: true } });
      await db.lwwregister("flags/theme").set("light");
      await db.ewflag("flags/search").disable();
      await db.dwflag("flags/uploads").enable();
      assert.deepEqual(await usersWithCheckout(flags), ["7"]);
      assert.equal(await flags.getStringValue("theme", ""), "light");
      assert.equal(await flags.getBooleanValue("search", true), false);
      assert.equal(await flags.getBooleanValue("uploads", false), true);
    });
  });
}

/** Adds the export's age to its deadlines, because the record of a logout lasts only two hours. */
function asIfWrittenNow(exported, writtenAt) {
  const ageMs = Date.now() - writtenAt;
  const lines = [];
  for (const line of exported.trimEnd().split("\n")) {
    const item = JSON.parse(line);
    for (const deadline of ["expires_at", "key_expires_at"]) if (deadline in item) item[deadline] += ageMs;
    lines.push(`${JSON.stringify(item)}\n`);
  }
  return lines.join("");
}

async function entriesOf(cache) {
  const entries = new Map();
  for await (const [key, value] of cache.iterator()) entries.set(key, value);
  return entries;
}
