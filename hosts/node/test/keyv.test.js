// Keyv's own test suite for adapters, and further cases, with the adapters of both packages.

import assert from "node:assert/strict";
import { after, afterEach, beforeEach, describe, it } from "node:test";
import keyvTestSuite, { keyvIteratorTests } from "@keyv/test-suite";
import { KeyvDayfly } from "dayfly-embedded/keyv";
import Keyv5 from "keyv";
import Keyv6 from "keyv6";
import { expect } from "vitest";
import { Dayfly as Client } from "../../../clients/js/src/index.js";
import { KeyvDayfly as ClientAdapter } from "../../../clients/js/src/keyv.js";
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
const client = new Client(await db.listen(0), { deadlineMs: TEST_TIMEOUT_MS });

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
    }
  });
}
