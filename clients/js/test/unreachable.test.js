// The adapters while no replica responds, and errors that a framework throws through the client.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Dayfly } from "dayfly";
import { sessionStore } from "dayfly/express";
import express from "express";
import session from "express-session";
import { eventually, serve, up } from "./servers.js";
import { LONG_TIMEOUTS } from "./partition.js";

/** Returns a limiter whose replicas refuse connections until `replica.upAt`. */
function limiterOf(replica, urls) {
  async function fetch(url) {
    replica.paths.push(new URL(url).pathname);
    if (Date.now() < replica.upAt) throw new TypeError("fetch failed", { cause: { code: "ECONNREFUSED" } });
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

test("a restart of a second causes no error", async () => {
  const limiter = limiterOf({ upAt: Date.now() + 1000, paths: [] }, "http://a.invalid");
  await Promise.all(Array.from({ length: 50 }, () => limiter.peek("anna")));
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

test("a server that cannot know a session leaves its cookie alone, until it stores data", async (t) => {
  async function site() {
    // As in an outage, the servers share no writes and their reads are not fresh.
    const db = new Dayfly((await up(t, "--replicas", "1")).url, LONG_TIMEOUTS);
    const store = sessionStore(session, db, { fresh: false, waitMs: 0 });
    const app = express().use(
      session({ store, secret: "test", resave: false, saveUninitialized: true, cookie: { maxAge: 1e6 } }),
    );
    app.get("/", (request, response) =>
      response.json({ ...Object.assign(request.session, request.query) }.user ?? null),
    );
    app.get("/regenerate", (request, response) => request.session.regenerate(() => response.json(null)));
    return { url: await serve(t, app), store };
  }
  let cookie = "";
  async function visit(url) {
    const response = await fetch(url, { headers: { cookie } });
    cookie = response.headers.get("set-cookie")?.split(";")[0] ?? cookie;
    return response.json();
  }
  const [first, second] = await Promise.all([site(), site()]);
  for (const path of ["/?user=ben", "/regenerate"]) {
    await visit(`${first.url}/?user=anna`);
    const [before, stored] = [cookie, await second.store.length()];
    assert.deepEqual([await visit(second.url), await visit(first.url)], [null, "anna"]);
    assert.deepEqual([cookie, await second.store.length()], [before, stored]);
    await visit(second.url + path);
    assert.notEqual(cookie, before);
    assert.equal(await visit(second.url), path === "/regenerate" ? null : "ben");
  }
});
