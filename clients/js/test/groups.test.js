// Concurrent calls that share a request, and the HTTP client that sends them.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Dayfly } from "dayfly";
import { LONG_TIMEOUTS } from "./partition.js";
import { eventually, makeToken, nodes, serve, TOKEN_KEYS, up } from "./servers.js";

const times = (count, call) => Array.from({ length: count }, (_, index) => call(index));
const outcomes = async (calls) => (await Promise.allSettled(calls)).map(({ value, reason }) => reason?.code ?? value);
const isGroup = (url) => url.includes("/v1/group/");

/** Returns a client that records its paths, and lets `intercept` handle its groups. */
function spy(url, { intercept = fetch, ...options } = {}) {
  const paths = [];
  const send = (to, init) => (paths.push(new URL(to).pathname), (isGroup(to) ? intercept : fetch)(to, init));
  return { paths, db: new Dayfly(url, { ...LONG_TIMEOUTS, fetch: send, ...options }) };
}

test("concurrent calls", async (t) => {
  const { url } = await up(t, "--replicas", "1");

  await t.test("share a request, and keep their own results", async () => {
    const { db, paths } = spy(url);
    const [counter, big] = [db.gcounter("a/1"), 2n ** 60n];
    const writes = [
      counter.increment(2),
      counter.increment(-1),
      counter.increment(big),
      counter.increment(1, { minimal: true }),
    ];
    assert.deepEqual(await outcomes(writes), [2, "bad_value", big + 2n, undefined]);
    const [found, missing] = await Promise.all([counter.read(), db.gset("none").read()]);
    assert.deepEqual([found.value, missing.exists], [big + 3n, false]);
    assert.deepEqual(paths, ["/v1/group/writes", "/v1/group/reads"]);
    assert.equal(found.observed, (await counter.read()).observed);
    assert.notEqual(db.session.export(), "");
  });

  await t.test("share a lease for a bounded counter, and go alone if it cannot cover them all", async () => {
    const { db, paths } = spy(url);
    const tickets = db.bcounter("tickets");
    await tickets.increment(5);
    assert.deepEqual([await Promise.all(times(3, () => tickets.decrement())), paths.length], [[4, 3, 2], 2]);
    const sales = await Promise.allSettled(times(3, () => tickets.decrement()));
    assert.deepEqual(sales.map(({ value, reason }) => reason?.code ?? value).sort(), [0, 1, "insufficient"]);
  });

  await t.test("go alone if they are alone, if only they may wait, or if grouping is off", async () => {
    const { db, paths } = spy(url);
    await db.bcounter("stock").increment(2);
    const sale = () => db.batch([{ type: "bcounter", key: "stock", decrement: 1 }]);
    await Promise.all([sale(), db.gcounter("b").increment()]);
    assert.deepEqual(paths, ["/v1/data/bcounter/stock", "/v1/batch", "/v1/data/gcounter/b"]);
    assert.equal(await db.bcounter("stock").get(), 1);
    const single = spy(url, { grouping: false });
    await Promise.all(times(3, () => single.db.gcounter("b").get()));
    assert.equal(single.paths.length, 3);
  });

  await t.test("form a group again after their responses have arrived one by one", async () => {
    const [paths, responses] = [[], []];
    const hold = (to, init) => (paths.push(new URL(to).pathname), isGroup(to) ? fetch(to, init) : lone());
    let lone = () => new Promise((resolve) => responses.push(resolve));
    const db = new Dayfly(url, { ...LONG_TIMEOUTS, fetch: hold });
    const callers = [];
    for (let index = 0; index < 4; index++) {
      callers.push(
        db
          .gcounter(`lone${index}`)
          .get()
          .then(() => db.gcounter("none").get()),
      );
      await eventually(() => assert.equal(responses.length, index + 1));
    }
    lone = async () => Response.json({ value: 1 });
    // Each response and its caller finish before the next one, in one turn of the event loop.
    for (const respond of responses.splice(0)) {
      respond({ status: 200, ok: true, headers: new Headers(), text: async () => '{"value":1}' });
      for (let tasks = 0; tasks < 100; tasks++) await undefined;
    }
    await Promise.all(callers);
    assert.equal(paths[4], "/v1/group/reads");
  });

  await t.test("are divided by number and size", async () => {
    const { db, paths } = spy(url);
    assert.equal(new Set(await Promise.all(times(1000, () => db.gcounter("c").increment()))).size, 1000);
    assert.ok(paths.length < 40 && paths.every(isGroup));
    const values = times(100, (index) => "x".repeat(index * 200));
    assert.deepEqual(await Promise.all(values.map((value, index) => db.lwwregister(`c${index}`).set(value))), values);
  });

  await t.test("keep their own deadline and abort signal", async () => {
    const [gate, stop] = [{}, new AbortController()];
    gate.promise = new Promise((resolve) => (gate.resolve = resolve));
    const { db, paths } = spy(url, { intercept: (to, init) => gate.promise.then(() => fetch(to, init)) });
    // With a session, all three ask the replica to wait equally long.
    await db.gcounter("session").increment();
    const read = (options) => db.gcounter("none").get(options);
    const [patient, ...others] = [read(), read({ deadlineMs: 1500 }), read({ signal: stop.signal })];
    await eventually(() => assert.deepEqual(paths.slice(1), ["/v1/group/reads"]));
    stop.abort();
    assert.deepEqual(await outcomes(others), ["timeout", "aborted"]);
    gate.resolve();
    assert.equal(await patient, 0);
  });

  await t.test("fall back to single requests behind a proxy without the route", async () => {
    const { db, paths } = spy(url, { intercept: async () => new Response("", { status: 404 }), idempotency: false });
    for (let round = 0; round < 2; round++) await Promise.all(times(5, () => db.gcounter("d").increment()));
    assert.deepEqual([await db.gcounter("d").get(), paths.filter(isGroup).length], [10, 1]);
  });

  await t.test("are applied once if their response is lost", async () => {
    const intercept = async (to, init) => (await fetch(to, init), Promise.reject(new Error("lost")));
    const { db } = spy(url, { intercept });
    await Promise.all(times(5, () => db.gcounter("e/é").increment()));
    assert.equal(await db.gcounter("e/é").get(), 5);
  });

  await t.test("share nothing in an edge runtime, or under a framework's fetch", async (t) => {
    const real = fetch;
    globalThis.EdgeRuntime = "edge-runtime";
    const edge = spy(url, { grouping: true });
    await Promise.all(times(3, () => edge.db.gcounter("f").get())).finally(() => delete globalThis.EdgeRuntime);
    const patched = t.mock.method(globalThis, "fetch", (to, init) => real(to, init));
    const db = new Dayfly(url, LONG_TIMEOUTS);
    await Promise.all(times(3, () => db.gcounter("f").get()));
    assert.deepEqual([edge.paths.length, patched.mock.callCount()], [3, 3]);
  });
});

test("each call of a group has its own access check", async (t) => {
  const { url } = await up(t, "--replicas", "1", "--token-keys", TOKEN_KEYS);
  const { db, paths } = spy(url, { token: makeToken("--may", "read,write", "--prefix", "mine/") });
  const write = (key) => db.gcounter(key).increment();
  assert.deepEqual(await outcomes([write("mine/a"), write("other"), write("mine/b")]), [1, "forbidden", 1]);
  assert.deepEqual(await outcomes([db.gcounter("other").get(), db.gcounter("mine/a").get()]), ["forbidden", 1]);
  paths.length = 0;
  assert.deepEqual(await outcomes([write("mine/a"), write("mine/b")]), [2, 2]);
  assert.deepEqual(paths, ["/v1/group/writes"]);
});

test("every acknowledged increment counts once although replicas are killed under groups", async (t) => {
  const servers = await nodes(t, 3);
  let groups = 0;
  async function intercept(to, init) {
    const [response, victim] = [fetch(to, init), { 5: servers[0], 15: servers[1] }[++groups]];
    // The first node dies after applying a group, and the second while it may be doing so.
    if (victim === servers[0]) await response;
    victim?.signal("SIGKILL");
    return victim === servers[0] ? Promise.reject(new Error("lost")) : response;
  }
  const urls = servers.map(({ url }) => url);
  const { db } = spy(urls, { intercept });
  for (let round = 0; round < 25; round++)
    await Promise.all(times(32, (key) => db.gcounter(`k${key % 4}`).increment()));
  assert.ok(groups >= 15);
  const counters = times(4, (key) => db.gcounter(`k${key}`));
  await eventually(async () =>
    assert.deepEqual((await db.read(counters, { fresh: true })).values, [200, 200, 200, 200]),
  );
});

test("node:http replaces fetch, unless fetch has a custom dispatcher", async (t) => {
  const usedFetch = [];
  const url = await serve(
    t,
    ({ headers }, response) => (usedFetch.push("sec-fetch-mode" in headers), response.end("{}")),
  );
  await (await fetch(url)).text();
  await new Dayfly(url).status();
  const name = Symbol.for("undici.globalDispatcher.2");
  const standard = globalThis[name];
  globalThis[name] = new standard.constructor({ connect: { ca: "made-up" } });
  await new Dayfly(url).status().finally(() => (globalThis[name] = standard));
  assert.deepEqual(usedFetch, [true, false, true]);
});
