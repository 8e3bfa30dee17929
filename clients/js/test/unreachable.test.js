// The adapters while no replica responds, and errors that a framework throws through the client.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Dayfly } from "dayfly";
import { sessionStore } from "dayfly/express";
import express from "express";
import session from "express-session";
import { link } from "./link.js";
import { LONG_TIMEOUTS } from "./partition.js";
import { clusterName, dayfly, eventually, serve, setting } from "./servers.js";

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

test("a server that lacks a session in an outage keeps the cookie, and what its pages store", async (t) => {
  const [proxy, cluster] = [await link(t, setting("DAYFLY_TEST_BROKER")), clusterName()];
  async function site() {
    const { url } = await dayfly(t, ["node", "--cluster", cluster, "--broker", proxy.url]);
    const store = sessionStore(session, new Dayfly(url, LONG_TIMEOUTS));
    const app = express().use(
      session({ store, secret: "test", resave: false, saveUninitialized: true, cookie: { maxAge: 1e6 } }),
    );
    const data = ({ user, cart, coupon }) => ({ user, cart, coupon });
    app.get("/", (request, response) => response.json(data(Object.assign(request.session, request.query))));
    app.get("/regenerate", (request, response) => request.session.regenerate(() => response.json({})));
    const isReady = async () => (await fetch(`${url}/readyz`)).ok;
    return { url: await serve(t, app), store, isReady };
  }
  function browser() {
    const self = async (url) => {
      const response = await fetch(url, { headers: { cookie: self.cookie ?? "" } });
      self.cookie = response.headers.get("set-cookie")?.split(";")[0] ?? self.cookie;
      return response.json();
    };
    return self;
  }
  const [first, second] = await Promise.all([site(), site()]);
  const areReady = (wanted) =>
    eventually(async () => assert.deepEqual([await first.isReady(), await second.isReady()], [wanted, wanted]));
  const [anna, ben, expired] = [browser(), browser(), browser()];
  await areReady(true);
  const foreign = express().use(session({ secret: "test", resave: false, saveUninitialized: true }));
  await expired(
    await serve(
      t,
      foreign.get("/", (_, response) => response.json({})),
    ),
  );
  proxy.cut();
  await areReady(false);

  await anna(`${first.url}/?user=anna`);
  await ben(`${first.url}/?user=ben`);
  const cookies = [anna.cookie, ben.cookie];
  assert.deepEqual(await anna(second.url), {});
  for (const visit of [anna, ben, expired]) await visit(`${second.url}/?cart=pears`);
  assert.deepEqual(await anna(`${second.url}/?coupon=x`), { cart: "pears", coupon: "x" });
  assert.deepEqual(await anna(first.url), { user: "anna" });
  assert.deepEqual([anna.cookie, ben.cookie], cookies);
  await ben(`${second.url}/regenerate`);
  assert.notEqual(ben.cookie, cookies[1]);

  proxy.restore();
  await areReady(true);
  await eventually(async () => assert.deepEqual(await anna(first.url), { user: "anna", cart: "pears", coupon: "x" }));
  await anna(`${first.url}/?cart=plums`);
  assert.deepEqual(await anna(second.url), { user: "anna", cart: "plums", coupon: "x" });
  assert.deepEqual([await expired(first.url), await expired(second.url)], [{ cart: "pears" }, { cart: "pears" }]);
  ben.cookie = cookies[1];
  assert.deepEqual(await ben(first.url), {});
});

test("a failed read without a callback is no unhandled rejection", async () => {
  const db = new Dayfly("http://a.invalid", { fetch: async () => new Response("", { status: 400 }) });
  const store = sessionStore(session, db);
  store.get("ignored");
  await assert.rejects(store.get("awaited"), { name: "DayflyError" });
});

test("a page that stores nothing writes no draft for an unknown session", async (t) => {
  const paths = [];
  // As in an outage, the read is not fresh.
  const send = async (url) => (paths.push(new URL(url).pathname), Response.json({ values: [{}, {}, {}] }));
  const store = sessionStore(session, new Dayfly("http://a.invalid", { fetch: send }), { waitMs: 0, outage: "fail" });
  const site = (options) => {
    const app = express().use(session({ secret: "test", resave: false, saveUninitialized: true, ...options }));
    return serve(
      t,
      app.get("/", (_, response) => response.end()),
    );
  };
  const [cookie] = (await fetch(await site({}))).headers.getSetCookie()[0].split(";");
  await (await fetch(await site({ store }), { headers: { cookie } })).text();
  assert.deepEqual(paths, ["/v1/read"]);
});
