// Calls that keep arriving on one key share their round trips.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { Dayfly } from "dayfly";
import { rateLimitStore } from "dayfly/express";
import { KeyvDayfly } from "dayfly/keyv";
import { Sessions } from "dayfly/sessions";
import { link } from "./link.js";
import { LONG_TIMEOUTS } from "./partition.js";
import { generator } from "./programs.js";
import { clusterName, dayfly, makeToken, setting, TOKEN_KEYS, up } from "./servers.js";

const [ROUNDS, VISITS_PER_ROUND] = [8, 20];
const realFetch = fetch;

/** A network that delivers the requests of a round together. */
class Rounds {
  #held = [];

  fetch = (to, init) => new Promise((resolve) => this.#held.push({ to, init, resolve }));

  async finishOne() {
    await nextTurn();
    const requests = this.#held.splice(0);
    const responses = await Promise.all(requests.map(({ to, init }) => buffered(to, init)));
    requests.forEach(({ resolve }, index) => resolve(responses[index]));
    await nextTurn();
  }
}

async function buffered(to, init) {
  const response = await realFetch(to, init);
  const [{ status, ok, headers }, text] = [response, await response.text()];
  return { status, ok, headers, text: async () => text };
}

/** Makes each visit in its own turn. Returns their results, and the most rounds that one took. */
async function traffic(network, visit, visitsPerRound = VISITS_PER_ROUND) {
  const results = [];
  let [round, unfinished, longest] = [0, 0, 0];
  for (; round < ROUNDS || unfinished > 0; round++) {
    for (let count = 0; round < ROUNDS && count < visitsPerRound; count++) {
      const began = round;
      unfinished++;
      results.push(
        visit(results.length).finally(() => (unfinished--, (longest = Math.max(longest, round - began + 1)))),
      );
      await nextTurn();
    }
    await network.finishOne();
  }
  return { results: await Promise.all(results), longest };
}

test("a call on a popular key takes at most two round trips", async (t) => {
  const { url } = await up(t, "--replicas", "1");
  const connect = (network) => new Dayfly(url, { ...LONG_TIMEOUTS, fetch: network.fetch });

  async function checkCounter(db, network, key, { options, visits } = {}) {
    const likes = db.gcounter(key);
    const visit = (n) => (n % 2 ? likes.increment() : likes.get(options));
    const { results, longest } = await traffic(network, visit, visits);
    assert.equal(longest, 2);
    results.forEach((value, n) => assert.equal(value, Math.ceil(n / 2)));
  }

  await t.test("if reads and increments alternate", async () => {
    const network = new Rounds();
    await checkCounter(connect(network), network, "likes");
  });

  await t.test("under a framework's fetch", async (t) => {
    const network = new Rounds();
    t.mock.method(globalThis, "fetch", network.fetch);
    await checkCounter(new Dayfly(url, LONG_TIMEOUTS), network, "framework");
  });

  await t.test("if the reads are fresh", async () => {
    const network = new Rounds();
    await checkCounter(connect(network), network, "fresh", { options: { fresh: true } });
  });

  await t.test("if hundreds of calls arrive in each round trip", async () => {
    const network = new Rounds();
    await checkCounter(connect(network), network, "hundreds", { visits: 400 });
  });

  /** Alternates writes and reads, each of which must return the previous write. */
  async function checkValues(network, write, read, length) {
    const text = (n) => `${n}`.padEnd(length);
    const { results, longest } = await traffic(network, (n) => (n % 2 ? read() : write(text(n))));
    assert.equal(longest, 2);
    results.forEach((value, n) => n % 2 && assert.equal(value, text(n - 1)));
  }

  await t.test("if the values are large", async () => {
    const network = new Rounds();
    const register = connect(network).lwwregister("large");
    await checkValues(network, register.set, register.get, 20_000);
  });

  await t.test("in a cache", async () => {
    const network = new Rounds();
    const cache = new KeyvDayfly(connect(network));
    const [write, read] = [(text) => cache.set("k", text), () => cache.get("k")];
    await checkValues(network, write, read, 20_000);
  });

  await t.test("in a cache's bulk calls, even those with several batches", async () => {
    const network = new Rounds();
    const cache = new KeyvDayfly(connect(network));
    const keys = Array.from({ length: 40 }, (_, index) => `bulk-${index}`);
    const small = { key: "small", value: 1, ttl: 3_600_000 };
    const write = (value) => cache.setMany([small, ...keys.slice(0, 2).map((key) => ({ key, value }))]);
    await checkValues(network, write, async () => (await cache.getMany(keys))[1], 10);
  });

  await t.test("in a session", async () => {
    const [network, id] = [new Rounds(), await new Sessions(new Dayfly(url, LONG_TIMEOUTS)).create({})];
    const sessions = new Sessions(connect(network));
    const [write, read] = [(text) => sessions.set(id, { text }), async () => (await sessions.get(id)).text];
    await checkValues(network, write, read, 10);
  });

  await t.test("if each caller waits for its previous call", async () => {
    const [network, random] = [new Rounds(), generator(1)];
    const likes = connect(network).gcounter("callers");
    let [rounds, running] = [0, 32];
    for (let caller = 0; caller < running; caller++) {
      (async () => {
        for (let call = 0; call < 10; call++) await (random(2) ? likes.increment() : likes.get());
        running--;
      })();
      await nextTurn();
    }
    for (; running > 0; rounds++) await network.finishOne();
    assert.ok(rounds <= 2 * 10, `${rounds} rounds`);
  });

  for (const algorithm of ["fixed", "sliding"]) {
    await t.test(`in a ${algorithm} window, even if its hits are fresh`, async () => {
      for (const [limit, cost, fresh] of [
        [30, 1, false],
        [100, 3, false],
        [103, 3, true],
      ]) {
        const network = new Rounds();
        const limiter = connect(network).limiter(`${algorithm}-${limit}`, { limit, windowMs: 3_600_000, algorithm });
        const visit = (n) => (n % 2 ? limiter.peek("a") : limiter.hit("a", { cost, fresh }));
        const { results, longest } = await traffic(network, visit);
        assert.equal(longest, 2);
        const remainingAfter = (n) => Math.max(limit % cost, limit - cost * (1 + (n >> 1)));
        results.forEach(({ remaining }, n) => assert.equal(remaining, remainingAfter(n)));
        assert.equal(results.filter(({ allowed }, n) => allowed && n % 2 === 0).length, Math.floor(limit / cost));
      }
    });
  }

  await t.test("in a random mix, whose reads return what they would alone", async () => {
    const [network, random] = [new Rounds(), generator(1)];
    const db = connect(network);
    const register = db.lwwregister("mix");
    let latest = null;
    const expect = (value) => (found) => assert.equal(found, value);
    const calls = [
      (n) => register.set((latest = n)),
      (n) => db.batch([{ type: "lwwregister", key: "mix", set: (latest = n) }]),
      () => ((latest = null), register.delete()),
      () => register.get().then(expect(latest)),
      () =>
        db
          .read([register])
          .then(({ values }) => values[0] ?? null)
          .then(expect(latest)),
    ];
    assert.equal((await traffic(network, (n) => calls[random(calls.length)](n))).longest, 2);
  });

  await t.test("if each hit of a rate limit is refunded", async () => {
    const network = new Rounds();
    const store = rateLimitStore(connect(network), { deadlineMs: LONG_TIMEOUTS.deadlineMs });
    store.init({ windowMs: 3_600_000 });
    const earlier = Promise.all(Array.from({ length: 100 }, () => store.increment("a")));
    await network.finishOne();
    await earlier;
    const { results, longest } = await traffic(network, (n) => (n % 2 ? store.decrement("a") : store.increment("a")));
    assert.equal(longest, 2);
    assert.deepEqual(new Set(results.map((hits) => hits?.totalHits)), new Set([101, undefined]));
  });
});

test("refunds after a reset do not let later hits past the limit", async (t) => {
  const store = rateLimitStore(new Dayfly((await up(t, "--replicas", "1")).url, LONG_TIMEOUTS));
  store.init({ windowMs: 3_600_000 });
  await Promise.all([store.increment("a"), store.increment("a"), store.resetKey("a")]);
  const [, , ...hits] = await Promise.all(
    ["decrement", "decrement", "increment", "increment"].map((it) => store[it]("a")),
  );
  assert.deepEqual(
    hits.map(({ totalHits }) => totalHits),
    [1, 2],
  );
});

test("a group with writes does not reveal the types that a token hides", async (t) => {
  const { url } = await up(t, "--replicas", "1", "--token-keys", TOKEN_KEYS);
  await new Dayfly(url, { ...LONG_TIMEOUTS, token: makeToken("--may", "all") }).ivar("k").set(1);
  const headers = { authorization: `Bearer ${makeToken("--may", "read,write", "--type", "gcounter")}` };
  const body = JSON.stringify([{ method: "GET", path: "/v1/data/gcounter/k" }]);
  const text = await (await fetch(`${url}/v1/group/mixed`, { method: "POST", headers, body })).text();
  assert.ok(text.includes("no_such_key") && !text.includes("ivar"), text);
});

test("a missing key in a group with writes has observed nothing", async (t) => {
  const db = new Dayfly((await up(t, "--replicas", "1")).url, LONG_TIMEOUTS);
  const register = db.lwwregister("k");
  const [, , inGroup] = await Promise.all([register.set(1), register.delete(), register.read()]);
  assert.deepEqual(inGroup, await register.read());
});

for (const [name, respond] of Object.entries({
  "whose groups lose their responses": (to, init) => realFetch(to, init).then(() => Promise.reject(new Error("lost"))),
  "at a server without mixed groups": async () => new Response("", { status: 404 }),
})) {
  test(`on a popular key ${name}, each write counts once and each read has the earlier ones`, async (t) => {
    const { url } = await up(t, "--replicas", "1", "--token-keys", TOKEN_KEYS);
    // The idempotency keys that a user chooses have their own namespace.
    const token = makeToken("--may", "read,write", "--subject", "anna");
    let mixed = 0;
    const send = (to, init) => (to.endsWith("/mixed") ? (mixed++, respond) : realFetch)(to, init);
    const likes = new Dayfly(url, { ...LONG_TIMEOUTS, token, fetch: send }).gcounter("likes");
    const calls = [];
    for (let n = 0; n < 40; n++) {
      const options = n % 4 === 1 ? { idempotencyKey: `like-${n}` } : {};
      calls.push(n % 2 ? likes.increment(1, options) : likes.get());
      await undefined;
    }
    (await Promise.all(calls)).forEach((value, n) => assert.ok(value >= Math.ceil(n / 2), `call ${n} got ${value}`));
    assert.deepEqual([await likes.get(), mixed > 0], [20, true]);
  });
}

for (const fault of ["cut", "stall"]) {
  test(`a read does not wait for a write that the broker's ${fault} holds up`, async (t) => {
    const proxy = await link(t, setting("DAYFLY_TEST_BROKER"));
    const { url } = await dayfly(t, ["node", "--cluster", clusterName(), "--broker", proxy.url]);
    const register = new Dayfly(url, LONG_TIMEOUTS).lwwregister("k");
    await register.set(1);
    proxy[fault]();
    const write = register.set(2).then(() => "written");
    assert.ok([1, 2].includes(await Promise.race([write, register.get()])));
    proxy.restore();
    assert.deepEqual([await write, await register.get()], ["written", 2]);
  });
}
