// The adapters while no replica responds, and errors that a framework throws through the client.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Dayfly } from "dayfly";
import { sessionStore } from "dayfly/express";
import session from "express-session";
import { timing } from "../src/base/time.js";
import { eventually } from "./servers.js";
import { useVirtualClock } from "./virtual-clock.js";

/** Returns a limiter whose replicas refuse connections until `replica.upAt`. */
function limiterOf(replica, urls) {
  async function fetch(url) {
    replica.paths.push(new URL(url).pathname);
    if (timing.now() < replica.upAt) throw new TypeError("fetch failed", { cause: { code: "ECONNREFUSED" } });
    return Response.json({ value: 0 });
  }
  return new Dayfly(urls, { fetch }).limiter("api", { limit: 1, windowMs: 1000 });
}

test("in a known outage only probes are sent, and one ends it", async () => {
  const replica = { upAt: Infinity, paths: [] };
  const limiter = limiterOf(replica, ["http://a.invalid", "http://b.invalid"]);
  await assert.rejects(limiter.peek("anna"), { code: "unreachable" });
  await eventually(async () => {
    replica.paths = [];
    await assert.rejects(limiter.peek("anna"), {
      code: "unreachable",
      outcome: "refused",
      message: /nothing was sent/,
    });
  });
  assert.deepEqual(replica.paths, ["/healthz", "/healthz"]);
  replica.upAt = 0;
  await eventually(() => limiter.peek("anna"));
});

test("a restart of a second causes no error", async (t) => {
  const clock = useVirtualClock(t);
  const limiter = limiterOf({ upAt: 1000, paths: [] }, "http://a.invalid");
  const { reason } = await clock.run(Promise.all(Array.from({ length: 50 }, () => limiter.peek("anna"))));
  assert.ifError(reason);
});

test("an error with which Next.js interrupts rendering is neither retried nor wrapped", async (t) => {
  const thrown = Object.assign(new Error("dynamic"), { digest: "DYNAMIC_SERVER_USAGE" });
  for (const option of ["fetch", "token"]) {
    const callback = t.mock.fn(() => Promise.reject(thrown));
    const counter = new Dayfly("http://a.invalid", { [option]: callback }).gcounter("n");
    for (const call of [counter.get, counter.increment]) await assert.rejects(call(), (error) => error === thrown);
    assert.equal(callback.mock.callCount(), 2);
  }
});

test("a failed read without a callback is no unhandled rejection", async () => {
  const db = new Dayfly("http://a.invalid", { fetch: async () => new Response("", { status: 400 }) });
  const store = sessionStore(session, db);
  store.get("ignored");
  await assert.rejects(store.get("awaited"), { name: "DayflyError" });
});
