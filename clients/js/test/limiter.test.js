import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { test } from "node:test";
import { promisify } from "node:util";
import { Dayfly } from "dayfly";
import { LONG_TIMEOUTS, twoNodes } from "./partition.js";
import { eventually, setting, up } from "./servers.js";

const HOUR_MS = 3_600_000;
const ALGORITHMS = ["fixed", "sliding"];

/** Sends concurrent hits, and returns how many were allowed. */
async function burst(/** @type {import("dayfly").Limiter} */ limiter, /** @type {number} */ count) {
  const decisions = await Promise.all(Array.from({ length: count }, () => limiter.hit("burst")));
  for (const { allowed, retryAfterMs } of decisions) assert.equal(allowed, retryAfterMs === 0);
  return decisions.filter(({ allowed }) => allowed).length;
}

test("a limiter at one replica", async (t) => {
  const { url } = await up(t, "--replicas", "1");
  const db = new Dayfly(url, LONG_TIMEOUTS);
  const intercepted = (fetch) => new Dayfly(url, { ...LONG_TIMEOUTS, fetch });

  for (const algorithm of ALGORITHMS) {
    const options = { limit: 5, windowMs: HOUR_MS, algorithm };
    const limiter = db.limiter(algorithm, options);

    await t.test(`${algorithm}: counts costs per id, and writes nothing for a rejected hit`, async () => {
      const id = "../a b?é";
      assert.equal((await limiter.hit(id, { cost: 3 })).remaining, 2);
      const written = db.session.export();
      const { allowed, remaining } = await limiter.hit(id, { cost: 3 });
      assert.deepEqual([allowed, remaining, db.session.export()], [false, 2, written]);
      assert.equal((await limiter.hit(id, { cost: 2 })).allowed, true);
      assert.equal((await limiter.peek(id)).allowed, false);
      assert.equal((await limiter.peek("other")).remaining, 5);
      await limiter.reset(id);
      assert.equal((await limiter.hit(id)).remaining, 4);
    });

    await t.test(`${algorithm}: allows and counts exactly the limit of concurrent hits`, async () => {
      assert.equal(await burst(limiter, 40), 5);
      assert.equal((await db.limiter(algorithm, { ...options, limit: 100 }).peek("burst")).remaining, 95);
    });

    await t.test(`${algorithm}: rejects each hit of a flood with one request`, async () => {
      await limiter.hit("flood", { cost: 5 });
      let writes = 0;
      const other = intercepted((target, init) => ((writes += Number(init.method === "POST")), fetch(target, init)));
      for (let hit = 0; hit < 10; hit++)
        assert.equal((await other.limiter(algorithm, options).hit("flood")).allowed, false);
      assert.equal(writes, 10);
      assert.equal((await db.limiter(algorithm, { ...options, limit: 100 }).peek("flood")).remaining, 95);
    });

    await t.test(`${algorithm}: counts a retried hit once`, async () => {
      let writes = 0;
      const lossy = intercepted(async (target, init) => {
        const response = await fetch(target, init);
        if (init.method === "POST" && writes++ === 0) throw new Error("the response was lost");
        return response;
      });
      assert.deepEqual([(await lossy.limiter(algorithm, options).hit("retried")).remaining, writes], [4, 2]);
    });

    await t.test(`${algorithm}: allows a steady sender again, and leaves no key behind`, async () => {
      const short = db.limiter("short", { limit: 1, windowMs: 200, algorithm });
      for (let window = 0; window < 3; window++) await eventually(async () => assert((await short.hit("a")).allowed));
      await eventually(async () => assert.equal(await db.count({ prefix: "short/" }), 0));
    });

    await t.test(`${algorithm}: shares its counts with the Python client`, async () => {
      await limiter.hit("shared");
      const code = `import dayfly
limiter = dayfly.Client("${url}").limiter("${algorithm}", limit=5, window=3600, algorithm="${algorithm}")
print(limiter.hit("shared").remaining)`;
      assert.equal((await promisify(execFile)(setting("DAYFLY_TEST_PYTHON"), ["-c", code])).stdout, "3\n");
      assert.equal((await limiter.hit("shared")).remaining, 2);
    });
  }

  await t.test("fixed: keeps the first hit's deadline, and restores a lost one", async () => {
    const limiter = db.limiter("deadline", { limit: 2, windowMs: HOUR_MS });
    assert.equal((await limiter.hit("a")).resetAt, (await limiter.hit("a")).resetAt);
    await db.pncounter("deadline/a").expire({ expiresIn: null });
    assert.equal((await limiter.hit("a")).allowed, false);
    assert((await db.pncounter("deadline/a").read()).expiresAt > Date.now());
  });

  await t.test("fixed: a late refund does not reach the next window", async () => {
    const counter = db.pncounter("late/a");
    const slow = intercepted(async (target, init) => {
      if (init.body?.includes("increment")) await counter.increment();
      if (init.body?.includes("decrement")) await eventually(async () => assert.equal(await counter.get(), 0));
      // A server of 0.3.0 ignores the ceiling, so the hit needs a refund.
      const headers = new Headers(init.headers);
      headers.set("prefer", headers.get("prefer").replace("if-at-most", "unknown"));
      return fetch(target, { ...init, headers });
    });
    assert.equal((await slow.limiter("late", { limit: 1, windowMs: 200 }).hit("a")).allowed, false);
    assert.equal((await counter.read()).exists, false);
  });

  await t.test("sliding: each hit counts for a window, rounded up to a tenth", async (t) => {
    const start = Math.floor(Date.now() / 600_000) * 600_000;
    const clock = t.mock.method(Date, "now");
    const limiter = db.limiter("clock", { limit: 5, windowMs: 100 * 60_000, algorithm: "sliding" });
    for (const [minute, cost, allowed, remaining, waitMinutes] of [
      [1, 2, true, 3, 0],
      [95, 3, true, 0, 0],
      [105, 2, false, 0, 5],
      [105, 3, false, 0, 95],
      [110, 2, true, 0, 0],
      [199, 1, false, 0, 1],
      [200, 1, true, 2, 0],
    ]) {
      clock.mock.mockImplementation(() => start + minute * 60_000);
      const got = await limiter.hit("a", { cost });
      assert.deepEqual([got.allowed, got.remaining, got.retryAfterMs / 60_000], [allowed, remaining, waitMinutes]);
    }
  });

  await t.test("names an invalid argument", async () => {
    const valid = { limit: 2, windowMs: 1000 };
    for (const bad of [{ limit: 0 }, { limit: "2" }, { windowMs: undefined }, { algorithm: "leaky" }, { max: 1 }]) {
      assert.throws(() => db.limiter("a", { ...valid, ...bad }), new RegExp(Object.keys(bad)[0]));
    }
    await assert.rejects(db.limiter("a", valid).hit(undefined), /must be a string/);
    for (const cost of [0, -1, 1.5, 3]) await assert.rejects(db.limiter("a", valid).hit("a", { cost }), /cost/);
  });
});

test("separated replicas each allow the limit, and then merge their counts", async (t) => {
  const { clients, apart } = await twoNodes(t);
  for (const algorithm of ALGORITHMS) {
    const limiters = (limit) => clients.map((db) => db.limiter(algorithm, { limit, windowMs: HOUR_MS, algorithm }));
    await apart(async () => {
      for (const limiter of limiters(5)) assert.equal(await burst(limiter, 8), 5);
    });
    for (const limiter of limiters(100)) assert.equal((await limiter.peek("burst")).remaining, 90);
  }
});
