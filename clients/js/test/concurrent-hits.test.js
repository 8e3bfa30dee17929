// Concurrent hits of rate limiters, which share one request.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Dayfly } from "dayfly";
import { rateLimitStore } from "dayfly/express";
import { LONG_TIMEOUTS, twoNodes } from "./partition.js";
import { eventually, makeToken, TOKEN_KEYS, up } from "./servers.js";

const [LIMIT, HOUR_MS] = [1000, 3_600_000];
const times = (count, call) => Array.from({ length: count }, (_, index) => call(index));
const GROUP = "/v1/group/writes";
const isGroup = (url) => url.endsWith(GROUP);

/** Returns the count that each decision has seen, or its error code. */
async function counts(decisions) {
  return (await Promise.allSettled(decisions)).map(({ value, reason }) => reason?.code ?? LIMIT - value.remaining);
}

const loseResponse = (to, init) => fetch(to, init).then(() => Promise.reject(new Error("the response was lost")));

/** Returns a limiter whose client records its paths, and lets `intercept` handle its groups. */
function spy(url, name, { intercept = fetch, ...options } = {}) {
  const paths = [];
  const send = (to, init) => (paths.push(new URL(to).pathname), (isGroup(to) ? intercept : fetch)(to, init));
  const db = new Dayfly(url, { ...LONG_TIMEOUTS, fetch: send, ...options });
  const limiter = db.limiter(name, { limit: LIMIT, windowMs: HOUR_MS });
  const hit = (ids, options) => counts([...ids].map((id) => limiter.hit(id, options)));
  const peek = (ids) => counts([...ids].map((id) => limiter.peek(id)));
  return { paths, db, limiter, hit, peek };
}

test("concurrent hits", async (t) => {
  const { url } = await up(t, "--replicas", "1");

  await t.test("share one request, and each gets its own count and window", async () => {
    const { paths, db, limiter, hit } = spy(url, "shared");
    const store = rateLimitStore(db);
    store.init({ windowMs: 2 * HOUR_MS });
    const [seen, { resetAt }, page] = await Promise.all([hit("abaca"), limiter.hit("d"), store.increment("a")]);
    assert.deepEqual([seen, page.totalHits], [[1, 1, 2, 1, 3], 1]);
    assert.equal(Math.round((page.resetTime - resetAt) / HOUR_MS), 1);
    assert.deepEqual(await hit("aa"), [4, 5]);
    assert.deepEqual(paths, [GROUP, GROUP]);
  });

  await t.test("fit in a frame, however many and long their ids are", async () => {
    const { paths, hit } = spy(url, "long");
    const ids = times(500, (index) => `${index}`.padEnd(index < 250 ? 1000 : 4, "x"));
    assert.deepEqual(new Set(await hit(ids)), new Set([1]));
    assert.ok(paths.length < 40, `${paths.length} requests`);
  });

  await t.test("count once if the response is lost", async () => {
    const { hit, peek } = spy(url, "lost", { intercept: loseResponse });
    // The retry of a hit also counts those that came after it.
    assert.deepEqual(
      [await hit("aba"), await peek("ab")],
      [
        [2, 1, 2],
        [2, 1],
      ],
    );
  });

  await t.test("do not fail because another one is rejected", async () => {
    const { db, paths, hit } = spy(url, "overflow");
    const store = rateLimitStore(db, { prefix: "overflow/" });
    store.init({ windowMs: HOUR_MS });
    await db.pncounter("overflow/b").increment(2n ** 63n - 1n, { expiresIn: 3600 });
    const seen = await Promise.all([hit("a"), counts([store.increment("b")]), hit("ca")]);
    assert.deepEqual(seen.flat(), [1, "overflow", 1, 2]);
    assert.deepEqual(paths.slice(1), [GROUP, "/v1/data/pncounter"], "only the rejected hit is repeated");
  });

  await t.test("keep their own signals and deadlines", async () => {
    const { limiter } = spy(url, "own");
    const stop = new AbortController();
    const decisions = [limiter.hit("a", { signal: stop.signal }), limiter.hit("b")];
    decisions.push(limiter.hit("c", { deadlineMs: 60_000 }), limiter.hit("d", { onRetry() {} }));
    stop.abort();
    assert.deepEqual(await counts(decisions), ["aborted", 1, 1, 1]);
  });

  await t.test("are not refunded below zero after another process has reset their key", async () => {
    const [store, other] = times(2, () => rateLimitStore(spy(url, "reset").db, { prefix: "reset/" }));
    for (const it of [store, other]) it.init({ windowMs: HOUR_MS });
    await store.increment("a");
    await other.resetKey("a");
    await store.decrement("a");
    await store.increment("a");
    assert.equal((await store.increment("a")).totalHits, 2);
  });

  await t.test("keep their order with reads and resets", async () => {
    const { limiter } = spy(url, "order");
    const calls = [limiter.hit("a"), limiter.hit("b"), limiter.hit("a"), limiter.peek("a")];
    const reset = limiter.reset("a");
    calls.push(limiter.hit("a"), limiter.hit("b"), limiter.peek("a"));
    assert.deepEqual(await counts(calls), [1, 1, 2, 2, 1, 2, 1]);
    await reset;
  });
});

test("a full store rejects only the hits that it would reject alone", async (t) => {
  const { db, hit } = spy((await up(t, "--replicas", "1", "--store-mib", "1")).url, "full");
  assert.deepEqual(await hit("ab"), [1, 1]);
  const isFull = (error) => assert.equal(error.code, "store_full") ?? true;
  for (const size of [50_000, 2000]) {
    const store = (index) => db.lwwregister(`${size}/${index}`).set("x".repeat(size), { minimal: true });
    for (let index = 0; !(await store(index).catch(isFull));) index++;
  }
  const [kept, large] = ["ab", times(8, (index) => `${index}`.repeat(1000))];
  await db.lwwregister("2000/0").delete();
  const seen = await hit([...kept, ...large]);
  assert.deepEqual([seen[0], seen[1], seen.at(-1)], [2, 2, "store_full"]);
});

test("a batch is applied even if its new values are too large to return", async (t) => {
  const { url } = await up(t, "--replicas", "1");
  await new Dayfly(url, LONG_TIMEOUTS).gset("large").add(["x".repeat(60_000)]);
  const body = JSON.stringify(times(100, () => ({ type: "gset", key: "large", add: [1] })));
  const headers = { prefer: "return=values", "content-type": "application/json" };
  assert.deepEqual(await (await fetch(`${url}/v1/batch`, { method: "POST", headers, body })).json(), { applied: 100 });
});

test("a hit needs the rights to its own key only, and new values need the right to read", async (t) => {
  const { url } = await up(t, "--replicas", "1", "--token-keys", TOKEN_KEYS);
  const { hit } = spy(url, "rights", { token: makeToken("--may", "read,write", "--prefix", "rights/a") });
  assert.deepEqual(await hit(["a", "b", "a2"]), [1, "forbidden", 1]);
  const headers = { authorization: `Bearer ${makeToken("--may", "write")}`, "content-type": "application/json" };
  const body = JSON.stringify([{ type: "gcounter", key: "c", increment: 1 }]);
  const send = (prefer) => fetch(`${url}/v1/batch`, { method: "POST", headers: { ...headers, prefer }, body });
  assert.deepEqual([(await send("return=values")).status, (await send("return=minimal")).status], [403, 200]);
});

test("hits that two separated replicas have both applied count once", async (t) => {
  const { urls, clients, apart } = await twoNodes(t);
  const { db, hit } = spy(urls, "twice", { intercept: loseResponse });
  await apart(async () => assert.deepEqual((await hit("aba")).sort(), [1, 1, 2]));
  for (const client of clients) {
    client.session.import(db.session.export());
    const values = () => Promise.all(["a", "b"].map((id) => client.pncounter(`twice/${id}`).get()));
    await eventually(async () => assert.deepEqual(await values(), [2, 1]));
  }
});
