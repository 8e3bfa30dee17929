// Keyv's own test suite for adapters, and further cases, with the adapters of both packages.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { after, afterEach, beforeEach, describe, it } from "node:test";
import keyvTestSuite, { keyvIteratorTests } from "@keyv/test-suite";
import { KeyvDayfly } from "dayfly-embedded/keyv";
import Keyv5 from "keyv";
import Keyv6 from "keyv6";
import { expect } from "vitest";
import { Dayfly as Client } from "../../../clients/js/src/index.js";
import { KeyvDayfly as ClientAdapter } from "../../../clients/js/src/keyv.js";
import { Sessions } from "../../../clients/js/src/sessions.js";
import { TEST_TIMEOUT_MS } from "../../../clients/js/test/servers.js";
import { open } from "./databases.js";

/** The suite's pauses, which move the stopped clock on. */
const SUITE_SLEEPS_MS = [30, 250];

/** Stops the clock, because the suite's TTLs of 100 ms would run out on a busy machine. */
async function runWithoutRaces(t, /** @type {Function} */ body) {
  let now = Date.now();
  const { setTimeout } = globalThis;
  t.mock.method(Date, "now", () => now);
  t.mock.method(globalThis, "setTimeout", (callback, ms, ...rest) => {
    return setTimeout(() => ((now += SUITE_SLEEPS_MS.includes(ms) ? ms : 0), callback(...rest)), ms);
  });
  await body({ expect });
}

const runner = { beforeEach, afterEach, it: (name, body) => it(name, (t) => runWithoutRaces(t, body)) };

const db = await open({ after }, { deadlineMs: TEST_TIMEOUT_MS });
const url = await db.listen(0);
const client = new Client(url, { deadlineMs: TEST_TIMEOUT_MS });

for (const [name, store] of Object.entries({
  embedded: (options) => new KeyvDayfly(db, options),
  client: (options) => new ClientAdapter(client, options),
})) {
  describe(`the ${name} adapter`, () => {
    describe("in Keyv's suite", () => {
      keyvTestSuite(runner, Keyv5, store);
      keyvIteratorTests(runner, Keyv5, store);
    });

    for (const [version, Keyv] of Object.entries({ 5: Keyv5, 6: Keyv6 })) {
      it(`handles TTLs, unusual keys and namespaces in Keyv ${version}`, async () => {
        const prefix = `${name}-${version}/`;
        const [keyv, other] = ["a", "a/b"].map(
          (namespace) => new Keyv(store({ prefix }), { namespace, throwOnErrors: true }),
        );
        const deadline = async () => (await db.page({ prefix })).values[0].expires_at;
        await other.set("k", 1, 3_600_000);
        assert.equal(Math.round(((await deadline()) - Date.now()) / 3_600_000), 1);
        assert.equal(await other.set("k", 2, 1e15), true);
        await other.set("k", 3);
        assert.equal(await deadline(), undefined);

        const keys = ["x".repeat(2000), "a?b=/../#", "two\nlines\0", ...Array.from({ length: 33 }, (_, n) => `k${n}`)];
        await keyv.setMany(keys.map((key) => ({ key, value: key })));
        assert.deepEqual(await keyv.getMany([...keys, "none"]), [...keys, undefined]);
        const listed = [];
        for await (const [key] of keyv.iterator()) listed.push(key);
        assert.deepEqual(listed.sort(), keys.sort());
        assert.deepEqual(await keyv.deleteMany(["k0", "none"]), version === "5" ? false : [true, false]);
        await keyv.clear();
        assert.deepEqual([await db.count({ prefix }), await other.get("k")], [1, 3]);
      });

      it(`compresses a large value, and reports one that cannot fit in Keyv ${version}`, async () => {
        const keyv = new Keyv(store({ prefix: `large-${name}-${version}/` }), { throwOnErrors: true });
        const page = Array.from({ length: 5000 }, (_, n) => `<li class="é"><a href="/p/${n}">${n * n}</a></li>`).join(
          "",
        );
        const entries = Object.entries({ page, noise: randomBytes(70_000).toString("hex"), small: "" });
        assert.deepEqual(await keyv.setMany(entries.map(([key, value]) => ({ key, value }))), [true, false, true]);
        assert.deepEqual([await keyv.get("page"), await keyv.getMany(["page"])], [page, [page]]);
      });
    }
  });
}

it("sends bulk calls in batches", async (t) => {
  const counted = t.mock.fn(fetch);
  const keyv = new Keyv5(new ClientAdapter(new Client(url, { deadlineMs: TEST_TIMEOUT_MS, fetch: counted })));
  const keys = Array.from({ length: 3200 }, (_, n) => `k${n}`);
  assert.equal((await keyv.setMany(keys.map((key) => ({ key, value: 1 })))).filter(Boolean).length, keys.length);
  assert.equal(await keyv.deleteMany(keys), true);
  assert(counted.mock.callCount() < 150);
});

it("evicts only entries with a TTL, and leaves room for other data", async (t) => {
  const small = await open(t, { storeMib: 1, deadlineMs: TEST_TIMEOUT_MS });
  const keyv = new Keyv5(new KeyvDayfly(small), { throwOnErrors: true });
  const fill = async (ttl) => {
    for (let n = 0; n < 300; n++) {
      await keyv.set(`${ttl}-${n}`, "x".repeat(8000), ttl);
      assert((await small.status()).usage.data < 0.85 * 2 ** 20);
    }
  };
  await keyv.set("kept", 1);
  await fill(3_600_000);
  await assert.rejects(fill(undefined), /too full for cache entries/);
  assert.equal(await keyv.get("kept"), 1);
  await small.lwwregister("session").set("x".repeat(60_000));
});

/** Opens a database of 1 MiB, with a cache that uses the client's adapter. */
async function smallStore(t) {
  const small = await open(t, { storeMib: 1, deadlineMs: TEST_TIMEOUT_MS });
  const remote = new Client(await small.listen(0), { deadlineMs: TEST_TIMEOUT_MS });
  const cache = (namespace = "keyv") => new Keyv5(new ClientAdapter(remote), { namespace, throwOnErrors: true });
  const share = async () => (await small.status()).usage.data / 2 ** 20;
  return { remote, cache, keyv: cache(), share };
}

const HOUR_MS = 3_600_000;
const PAGE = "x".repeat(8000);
const numbers = (length) => Array.from({ length }, (_, n) => n);

it("evicts large and old entries before small ones", async (t) => {
  const { keyv } = await smallStore(t);
  await keyv.set("a-count", 1, HOUR_MS / 2);
  await keyv.set("z-largest", PAGE.repeat(5), 2 * HOUR_MS);
  await keyv.set("z-oldest", PAGE, HOUR_MS);
  for (const n of numbers(105)) await keyv.set(`page-${n}`, PAGE, HOUR_MS);
  assert.deepEqual(await keyv.hasMany(["a-count", "z-largest", "z-oldest", "page-50"]), [true, false, false, true]);
});

it("keeps small entries within the share, and spares those in use", async (t) => {
  const { keyv, share } = await smallStore(t);
  await keyv.set("active", 1, HOUR_MS / 2);
  await keyv.get("active");
  for (const round of numbers(100)) {
    const entries = numbers(20).map((n) => ({ key: `k${round}-${n}`, value: "x".repeat(600), ttl: HOUR_MS }));
    assert((await keyv.setMany(entries)).every(Boolean));
    assert((await share()) < 0.85);
  }
  assert.equal(await keyv.get("active"), 1);
});

it("stores small entries with a TTL in the room that other data leaves", async (t) => {
  const { remote, keyv, share } = await smallStore(t);
  for (let n = 0; (await share()) < 0.95; n++) await remote.lwwregister(`other/${n}`).set(PAGE);
  const keys = numbers(20).map(String);
  for (const key of keys) await keyv.set(key, 1, HOUR_MS);
  const entries = [
    { key: "page", value: PAGE, ttl: HOUR_MS },
    { key: "permanent", value: 1 },
    { key: "small", value: 1, ttl: HOUR_MS },
  ];
  assert.deepEqual(await keyv.setMany(entries), [false, false, true]);
  assert((await keyv.hasMany(keys)).every(Boolean));
});

it("neither fails nor empties the cache under concurrent writers", async (t) => {
  const { cache, share } = await smallStore(t);
  const caches = ["a", "b", "c"].map(cache);
  for (const round of numbers(3)) {
    const results = await Promise.all(numbers(300).map((n) => caches[n % 3].set(`${round}-${n}`, PAGE, HOUR_MS)));
    assert(results.every(Boolean));
    assert((await share()) > 0.6);
  }
});

it("does not let a write that waits for room undo a later call", async (t) => {
  const { keyv, share } = await smallStore(t);
  for (let n = 0; (await share()) < 0.8; n++) await keyv.store.set(`page-${n}`, PAGE, HOUR_MS);
  const { store } = keyv;
  const waiting = ["deleted", "replaced"].map((key) => store.set(key, PAGE.repeat(20), HOUR_MS));
  await Promise.all([...waiting, store.delete("deleted"), store.set("replaced", "new", HOUR_MS)]);
  assert.deepEqual(await store.getMany(["deleted", "replaced"]), [undefined, "new"]);
});

it("evicts a cache that is no longer written for logins", async (t) => {
  const { remote, keyv } = await smallStore(t);
  await keyv.set("permanent", PAGE);
  for (const n of numbers(100)) await keyv.set(`page-${n}`, PAGE, HOUR_MS);
  const login = () => new Sessions(remote).create({ page: PAGE });
  await Promise.all(numbers(50).map(login));
  assert((await remote.count({ prefix: "keyv/" })) > 40);
  const results = await Promise.allSettled(numbers(150).map(login));
  assert(results.some((result) => result.reason?.code === "store_full"));
  assert.deepEqual([await remote.count({ prefix: "keyv/" }), await keyv.get("permanent")], [1, PAGE]);
});

it("gives up early on a value that is too large, and warns once", async (t) => {
  const warn = t.mock.method(console, "warn", () => {});
  const deflate = t.mock.method(process.getBuiltinModule("zlib"), "deflateSync");
  const counted = t.mock.fn(fetch);
  const store = new ClientAdapter(new Client(url, { deadlineMs: TEST_TIMEOUT_MS, fetch: counted }));
  for (const value of [randomBytes(1 << 20).toString("hex"), "x".repeat(5 << 20)]) {
    await assert.rejects(store.set("large", value), { code: "payload_too_large" });
  }
  // zlib stops at the limit of the output, and the second value is not compressed at all.
  assert.deepEqual(
    deflate.mock.calls.map(({ error }) => error?.code),
    ["ERR_BUFFER_TOO_LARGE"],
  );
  assert.deepEqual([warn.mock.callCount(), counted.mock.callCount()], [1, 0]);
});
