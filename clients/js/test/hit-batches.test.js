// Concurrent hits of rate limiters, which share one write.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Dayfly } from "dayfly";
import { rateLimitStore } from "dayfly/express";
import { LONG_TIMEOUTS, twoNodes } from "./partition.js";
import { eventually, makeToken, TOKEN_KEYS, up } from "./servers.js";

const [LIMIT, HOUR_MS] = [1000, 3_600_000];
const times = (count, call) => Array.from({ length: count }, (_, index) => call(index));
const isBatch = (url) => url.endsWith("/v1/batch");

/** Returns the count that each decision has seen, or its error code. */
async function counts(decisions) {
  return (await Promise.allSettled(decisions)).map(({ value, reason }) => reason?.code ?? LIMIT - value.remaining);
}

/** Returns a limiter whose client records its paths, and lets `intercept` handle its batches. */
function spy(url, name, { intercept = fetch, ...options } = {}) {
  const paths = [];
  const send = (to, init) => (paths.push(new URL(to).pathname), (isBatch(to) ? intercept : fetch)(to, init));
  const db = new Dayfly(url, { ...LONG_TIMEOUTS, fetch: send, ...options });
  const limiter = db.limiter(name, { limit: LIMIT, windowMs: HOUR_MS });
  const hit = (ids, options) => counts([...ids].map((id) => limiter.hit(id, options)));
  const peek = (ids) => counts([...ids].map((id) => limiter.peek(id)));
  return { paths, db, limiter, hit, peek };
}

test("concurrent hits", async (t) => {
  const { url } = await up(t, "--replicas", "1");

  await t.test("share one write, and each gets its own count and window", async () => {
    const { paths, db, limiter, hit } = spy(url, "shared");
    const store = rateLimitStore(db);
    store.init({ windowMs: 2 * HOUR_MS });
    const [seen, { resetAt }, page] = await Promise.all([hit("abaca"), limiter.hit("d"), store.increment("a")]);
    assert.deepEqual([seen, page.totalHits], [[1, 1, 2, 1, 3], 1]);
    assert.equal(Math.round((page.resetTime - resetAt) / HOUR_MS), 1);
    assert.deepEqual(await hit("aa"), [4, 5]);
    assert.deepEqual(paths, ["/v1/batch", "/v1/data/pncounter"]);
  });

  await t.test("fit in a frame, however many and long their ids are", async () => {
    const { paths, hit } = spy(url, "long");
    const ids = times(500, (index) => `${index}`.padEnd(index < 250 ? 1000 : 4, "x"));
    assert.deepEqual(new Set(await hit(ids)), new Set([1]));
    assert.deepEqual(new Set(paths), new Set(["/v1/batch"]));
    assert.ok(paths.length < 20, `${paths.length} requests`);
  });

  await t.test("count once if the response is lost", async () => {
    let attempts = 0;
    const intercept = async (to, init) => {
      const response = await fetch(to, init);
      if (attempts++ === 0) throw new Error("the response was lost");
      return response;
    };
    const { hit, peek } = spy(url, "lost", { intercept });
    assert.deepEqual([await hit("aba"), await peek("ab"), attempts], [[1, 1, 2], [2, 1], 2]);
  });

  await t.test("are not sent again once their outcome is unknown", async () => {
    const rejection = () => Response.json({ error: { code: "forbidden", message: "" } }, { status: 403 });
    let attempts = 0;
    const intercept = async (to, init) => (attempts++ ? rejection() : fetch(to, init).then(() => Promise.reject()));
    const { hit, peek } = spy(url, "unknown", { intercept });
    assert.deepEqual(await hit("ab"), ["forbidden", "forbidden"]);
    assert.deepEqual(await peek("ab"), [1, 1]);
  });

  await t.test("do not fail because another one is rejected", async () => {
    const { db, hit } = spy(url, "overflow");
    await db.pncounter("overflow/b").increment(2n ** 63n - 1n, { expiresIn: 3600 });
    assert.deepEqual(await hit("abca"), [1, "overflow", 1, 2]);
  });

  await t.test("read their counts if the response has no values", async () => {
    const intercept = (to, init) => fetch(to, { ...init, headers: { ...init.headers, prefer: "wait=1" } });
    const { paths, hit } = spy(url, "unread", { intercept });
    assert.deepEqual([await hit("aba"), await hit("ab")].flat(), [1, 1, 2, 3, 2]);
    assert.deepEqual(paths, ["/v1/batch", "/v1/read", "/v1/batch", "/v1/read"]);
  });

  await t.test("stay separate calls if their signals, deadlines or tokens may differ", async () => {
    const own = spy(url, "own");
    const stop = new AbortController();
    const decisions = [own.limiter.hit("a", { signal: stop.signal }), own.limiter.hit("b")];
    decisions.push(own.limiter.hit("c", { deadlineMs: 60_000 }), own.limiter.hit("d", { onRetry() {} }));
    stop.abort();
    assert.deepEqual(await counts(decisions), ["aborted", 1, 1, 1]);
    const others = [spy(url, "callback", { token: () => undefined }), spy(url, "off", { grouping: false })];
    for (const { hit } of others) assert.deepEqual(await hit("ab"), [1, 1]);
    for (const { paths } of [own, ...others]) assert.ok(!paths.some(isBatch), String(paths));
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
  const intercept = async (to, init) => {
    const response = await fetch(to, init);
    if (to.startsWith(urls[0])) throw new Error("the response was lost");
    return response;
  };
  const { db, hit } = spy(urls, "twice", { intercept });
  await apart(async () => assert.deepEqual(await hit("aba"), [1, 1, 2]));
  for (const client of clients) {
    client.session.import(db.session.export());
    const values = () => Promise.all(["a", "b"].map((id) => client.pncounter(`twice/${id}`).get()));
    await eventually(async () => assert.deepEqual(await values(), [2, 1]));
  }
});
