// Writes, sessions and limits at a node whose broker is away.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { test } from "node:test";
import { promisify } from "node:util";
import { Dayfly } from "dayfly";
import { rateLimitStore, sessionStore } from "dayfly/express";
import session from "express-session";
import { link } from "./link.js";
import { LONG_TIMEOUTS } from "./partition.js";
import { clusterName, dayfly, eventually, setting, up } from "./servers.js";

const HOUR_MS = 3_600_000;
const login = (user) => ({ user, cookie: { originalMaxAge: HOUR_MS } });

test("while the broker is away", async (t) => {
  const broker = setting("DAYFLY_TEST_BROKER");
  const proxy = await link(t, broker);
  const command = ["node", "--cluster", clusterName(), "--broker"];
  const other = new Dayfly((await dayfly(t, [...command, broker])).url, LONG_TIMEOUTS);
  const { url } = await dayfly(t, [...command, proxy.url]);
  const db = new Dayfly(url, LONG_TIMEOUTS);
  const [store, hits] = [sessionStore(session, db, { outage: "existing" }), rateLimitStore(db, { prefix: "hits/" })];
  const limiters = ["fixed", "sliding"].map((algorithm) => ({ limit: 5, windowMs: HOUR_MS, algorithm }));
  hits.init({ windowMs: HOUR_MS });
  await store.set("before", login("anna"));
  proxy.cut();
  await eventually(async () => assert.equal((await fetch(`${url}/readyz`)).status, 503));

  await t.test("a write succeeds if it does not ask for the broker", async () => {
    for (const confirm of ["local", "best-effort"]) await new Dayfly(url).gcounter("n").increment(1, { confirm });
    const update = ["update", "gcounter", "n", "increment", "--url", url, "--confirm", "best-effort"];
    assert.equal((await promisify(execFile)(setting("DAYFLY"), update)).stdout, "3\n");
    await assert.rejects(db.gcounter("n").increment(1, { deadlineMs: 2_000 }), { code: "not_yet" });
    await assert.rejects(db.gcounter("n").increment(1, { confirm: "never" }), TypeError);
  });

  await t.test("sessions fail, unless the store says otherwise", async () => {
    const strict = sessionStore(session, new Dayfly(url));
    await assert.rejects(strict.get("before"), { code: "no_replica", message: /the broker cannot be reached/ });
    await assert.rejects(store.set("rejected", login("ben")), { code: "no_replica" });
    await assert.rejects(strict.destroy("before"), { name: "DayflyError" });
    await store.touch("before", await store.get("before"));
    await sessionStore(session, db, { outage: "accept" }).set("during", login("cleo"));
    await store.destroy("before");
    assert.deepEqual(Object.keys(await store.all()), ["during"]);
  });

  await t.test("waiting writes are bounded, and reads are still served", async () => {
    const stop = new AbortController();
    const init = { method: "POST", body: '{"increment":1}', signal: stop.signal };
    const writes = Array.from({ length: 300 }, () => fetch(`${url}/v1/data/gcounter/waiting`, init));
    assert.equal((await (await Promise.any(writes)).json()).error.code, "busy");
    assert.equal(await db.gcounter("n").get(), 3);
    stop.abort();
  });

  await t.test("limits hold, also once the node has no room for more writes", async () => {
    assert.equal((await hits.increment("a")).totalHits, 1);
    for (const options of limiters) assert.equal((await db.limiter("l", options).hit("a")).remaining, 4);
    const init = { method: "POST", headers: { prefer: "confirm=local, return=minimal" } };
    const fill = () => fetch(`${url}/v1/data/lwwregister/filler`, { ...init, body: `{"set":"${"x".repeat(60_000)}"}` });
    while ((await fill()).ok);
    await store.touch("during", await store.get("during"));
    assert.equal((await hits.increment("a")).totalHits, 2);
    for (const options of limiters) {
      const burst = await Promise.all(Array.from({ length: 20 }, () => db.limiter("l", options).hit("a")));
      assert.equal(burst.filter(({ allowed }) => allowed).length, 4);
    }
  });

  await t.test("everything merges afterwards", async () => {
    proxy.restore();
    await db.gcounter("n").increment(1);
    assert.equal((await hits.increment("a")).totalHits, 3);
    for (const options of limiters) await db.limiter("l", { ...options, limit: 9 }).hit("a");
    await eventually(async () => {
      assert.deepEqual(Object.keys(await sessionStore(session, other).all()), ["during"]);
      assert.deepEqual([await other.gcounter("n").get(), await other.pncounter("hits/a").get()], [4, 3]);
      for (const options of limiters)
        assert.equal((await other.limiter("l", { ...options, limit: 9 }).peek("a")).remaining, 3);
    });
  });
});

test("the stores have a short deadline, unless the client sets one", async () => {
  const waits = [];
  const fetch = (_url, { headers }) => (waits.push(headers.prefer), Promise.reject(new Error("down")));
  await assert.rejects(sessionStore(session, new Dayfly("http://unused", { fetch })).get("a"), { code: "unreachable" });
  assert.equal(waits[0], "outage=fail, wait=1");
  waits.length = 0;
  const onRetry = () => assert.fail("stop");
  const hasty = new Dayfly("http://unused", { fetch, onRetry, deadlineMs: 500 });
  await assert.rejects(hasty.limiter("l", { limit: 1, windowMs: 1 }).peek("a"), /stop/);
  assert.deepEqual(waits, ["wait=0"]);
});

test("the stores work at a server that forbids best-effort writes", async (t) => {
  const db = new Dayfly((await up(t, "--replicas", "1", "--strict-confirm")).url, LONG_TIMEOUTS);
  await assert.rejects(db.gcounter("n").increment(1, { confirm: "best-effort" }), { code: "confirm_forbidden" });
  assert.equal((await db.limiter("l", { limit: 2, windowMs: HOUR_MS }).hit("a")).remaining, 1);
});
