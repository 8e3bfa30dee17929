// Sessions on two servers, of which one or both are cut off from the broker.

import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import { test } from "node:test";
import { Dayfly } from "dayfly";
import { sessionStore } from "dayfly/express";
import { KeyvDayfly } from "dayfly/keyv";
import { Sessions } from "dayfly/sessions";
import express from "express";
import session from "express-session";
import { link } from "./link.js";
import { LONG_TIMEOUTS } from "./partition.js";
import { clusterName, dayfly, eventually, serve, setting } from "./servers.js";

const SEED = Number(process.env.DAYFLY_FIRST_SEED ?? 1);
/** Which of the two servers are cut off. */
const CUTS = [
  [false, true],
  [true, false],
  [true, true],
  [false, false],
];
const REQUESTS_PER_CUT = 60;

async function twoServers(t) {
  const command = ["node", "--cluster", clusterName(), "--broker"];
  async function start() {
    const proxy = await link(t, setting("DAYFLY_TEST_BROKER"));
    const { url } = await dayfly(t, [...command, proxy.url]);
    return { proxy, url, db: new Dayfly(url, LONG_TIMEOUTS) };
  }
  const servers = [await start(), await start()];

  async function whileCut(areCut, action) {
    for (const { proxy, url } of servers.filter((_, index) => areCut[index])) {
      proxy.cut();
      await eventually(async () => assert.equal((await fetch(`${url}/readyz`)).status, 503));
    }
    await action().finally(() => servers.forEach(({ proxy }) => proxy.restore()));
    await eventually(async () => {
      for (const { db } of servers) await db.count({}, { fresh: true });
      const [first, second] = await Promise.all(servers.map(({ db }) => db.status()));
      assert.deepEqual([first.root, first.unsettled, second.unsettled], [second.root, 0, 0]);
    });
  }
  return { servers, whileCut };
}

function expressSite(db, { store, ...options } = {}) {
  const app = express().set("env", "test");
  app.use(
    session({
      store: sessionStore(session, db, store),
      secret: "test",
      resave: true,
      saveUninitialized: false,
      ...options,
    }),
  );
  const logIn = (request) => Object.assign(request.session, { user: request.query.value, value: request.query.value });
  const show = ({ session: { user, value } = {} }, response) => response.json({ user, value });
  app.get(
    "/login",
    (request, _, next) => request.session.regenerate((error) => (error || logIn(request), next(error))),
    show,
  );
  app.get("/plain-login", (request, _, next) => (logIn(request), next()), show);
  app.get("/careless-login", (request, _, next) => request.session.regenerate(() => (logIn(request), next())), show);
  app.get("/redirect", (request, response, next) => (logIn(request), response.redirect(request.query.to), next()));
  app.get(
    "/change",
    (request, _, next) => (request.session.user && (request.session.value = request.query.value), next()),
    show,
  );
  app.get("/logout", (request, _, next) => request.session.destroy(next), show);
  app.get("/careless-logout", (request, response) => (request.session.destroy(), response.json({})));
  app.get("/view", show);
  app.get("/stream", (request, response) => response.writeHead(200).end(JSON.stringify(request.session.user)));
  app.get("/static", (_, response) => response.json({}));
  return app;
}

/** The same pages, with only `Sessions` and Node's server. */
function plainSite(db) {
  const sessions = new Sessions(db);
  async function page(request, response) {
    const { pathname, searchParams } = new URL(request.url, "http://site");
    if (pathname === "/static") return response.end("{}");
    const [id, value] = [request.headers.cookie?.split("=")[1], searchParams.get("value")];
    let data = await sessions.get(id);
    if (pathname.endsWith("login"))
      response.setHeader("set-cookie", `id=${await sessions.create((data = { user: value, value }))}`);
    else if (pathname === "/change" && data) await sessions.set(id, Object.assign(data, { value }));
    else if (pathname === "/logout")
      await sessions
        .destroy(id)
        .then(() => response.setHeader("set-cookie", "id="))
        .then(() => (data = null));
    else await sessions.touch(id);
    response.end(JSON.stringify(data ?? {}));
  }
  return (request, response) => page(request, response).catch((error) => response.writeHead(error.status).end());
}

/** Like a browser, it follows a redirect as soon as it has the headers. */
function browser(cookie = "") {
  const self = {
    cookie,
    expected: {},
    async visit(url) {
      const [response] = await once(http.get(url, { headers: { cookie: self.cookie } }), "response");
      self.cookie = response.headers["set-cookie"]?.at(-1).split(";")[0] ?? self.cookie;
      if (response.headers.location) return self.visit(response.resume().headers.location);
      const text = (await response.toArray()).join("");
      return response.statusCode === 200 ? JSON.parse(text) : response.statusCode;
    },
  };
  return self;
}

async function randomOutages(urls, whileCut) {
  let state = SEED;
  const below = (count) => Math.floor(((state = (Math.imul(state, 1664525) + 1013904223) >>> 0) / 2 ** 32) * count);
  const pick = (items) => items[below(items.length)];
  const [browsers, ended, seen] = [Array.from({ length: 6 }, () => browser()), [], new Set()];

  async function request(user, url, isCut, value) {
    const action = pick(user.expected.user ? ["change", "change", "view", "view", "logout"] : ["login", "plain-login"]);
    const { cookie } = user;
    const data = await user.visit(`${url}/${action}?value=${value}`);
    const kind = action.endsWith("login") ? "login" : action;
    seen.add(isCut ? `rejected ${kind}` : kind);
    // A failed request has no effect, so the expectation stays.
    if (isCut) return assert.deepEqual([data, user.cookie], [503, cookie]);
    if (kind === "login") user.expected = { user: value, value };
    if (kind === "change") user.expected.value = value;
    if (kind === "logout") [user.expected, ended[ended.length]] = [{}, cookie];
    assert.deepEqual(data, user.expected);
  }

  /**
   * No server accepts a copy of a cookie after its logout, and each serves pages without a session.
   */
  async function replay(cookie, areCut) {
    for (const [index, url] of urls.entries()) {
      assert.deepEqual(await browser(cookie).visit(`${url}/view`), areCut[index] ? 503 : {});
      assert.deepEqual(await browser(cookie).visit(`${url}/static`), {});
      if (areCut[index]) seen.add("replay at a server that is cut off");
    }
  }

  for (const cuts = [...CUTS, ...CUTS]; cuts.length > 0;) {
    const [areCut] = cuts.splice(below(cuts.length), 1);
    // Each cut begins with sessions that both servers have.
    for (const user of browsers) await request(user, pick(urls), false, `before-${cuts.length}`);
    await whileCut(areCut, async () => {
      for (let number = 0; number < REQUESTS_PER_CUT; number++) {
        const index = below(2);
        await request(pick(browsers), urls[index], areCut[index], `${cuts.length}-${number}`);
        if (ended.length > 0) await replay(ended.at(-1), areCut);
      }
    });
    for (const user of [...browsers, ...ended.splice(0).map(browser)]) {
      for (const url of urls) assert.deepEqual(await user.visit(`${url}/view`), user.expected);
    }
    for (const { cookie, expected } of browsers) assert.ok(expected.user || !/=./.test(cookie), cookie);
  }
  const kinds = ["change", "login", "logout", "view"];
  const situations = [...kinds, ...kinds.map((kind) => `rejected ${kind}`), "replay at a server that is cut off"];
  assert.deepEqual([...seen].sort(), situations.sort());
}

test("sessions on two servers", async (t) => {
  const { servers, whileCut } = await twoServers(t);
  const sites = (t, site, options) => Promise.all(servers.map(({ db }) => serve(t, site(db, options))));

  for (const site of [expressSite, plainSite]) {
    await t.test(`no server accepts a session after its logout, in random outages: ${site.name}`, async (t) => {
      await randomOutages(await sites(t, site), whileCut);
    });
  }

  await t.test("the page after a login's redirect sees the user, at either server", async (t) => {
    const urls = await sites(t, expressSite);
    for (let count = 0; count < 40; count++) {
      const redirect = `${urls[0]}/redirect?value=anna&to=${urls[count % 2]}/view`;
      assert.equal((await browser().visit(redirect)).user, "anna");
    }
  });

  await t.test("a load waits for this process's unawaited writes, which keep their order", async () => {
    const store = sessionStore(session, servers[0].db);
    for (const step of [1, 2, 3]) store.set("unawaited", { cookie: {}, step });
    assert.equal((await store.get("unawaited")).step, 3);
    store.destroy("unawaited");
    assert.equal(await store.get("unawaited"), null);
  });

  await t.test("a page that changes its session reads once and writes once", async (t) => {
    const paths = [];
    const recording = (url, init) => (paths.push(new URL(url).pathname), fetch(url, init));
    const url = await serve(t, expressSite(new Dayfly(servers[0].url, { ...LONG_TIMEOUTS, fetch: recording })));
    const user = browser();
    await user.visit(`${url}/plain-login?value=anna`);
    await user.visit(`${url}/change?value=pears`);
    assert.deepEqual(paths, ["/v1/batch", "/v1/read", "/v1/batch"]);
  });

  await t.test("in an outage", async (t) => {
    const [healthy, isolated] = await sites(t, expressSite);
    const [, eager] = await sites(t, expressSite, { saveUninitialized: true, store: { outage: "existing" } });
    const [, rolling] = await sites(t, expressSite, { saveUninitialized: true, rolling: true, unset: "destroy" });
    const [, stale] = await sites(t, expressSite, { store: { fresh: "best-effort" } });
    const [, accepting] = await sites(t, expressSite, { store: { outage: "accept" } });
    const [anna, ben, cleo] = [browser(), browser(), browser()];
    await anna.visit(`${healthy}/login?value=anna`);
    await anna.visit(`${isolated}/view`);
    await whileCut([false, true], async () => {
      // A login fails after one attempt.
      const onRetry = t.mock.fn();
      const hasty = new Sessions(new Dayfly(servers[1].url, { ...LONG_TIMEOUTS, onRetry }));
      await assert.rejects(hasty.create({}), { code: "no_replica", outcome: "refused" });
      assert.equal(onRetry.mock.callCount(), 0);
      // A login that ignores the error of `regenerate` fails too, and leaves the former session
      // alone.
      assert.equal(await anna.visit(`${isolated}/careless-login?value=dora`), 503);
      // Whatever express-session is told to do, a session that it could not load stays as it is.
      const { cookie } = anna;
      assert.deepEqual([await anna.visit(`${rolling}/static`), anna.cookie], [{}, cookie]);
      assert.deepEqual([await anna.visit(`${rolling}/plain-login?value=dora`), anna.cookie], [503, cookie]);
      await assert.rejects(anna.visit(`${isolated}/stream`), { code: "ECONNRESET" });
      // A logout that ignores its outcome reports no success.
      assert.equal(await browser(cookie).visit(`${stale}/careless-logout`), 503);
      // A client with several URLs loads from the replica that has the broker.
      const failingOver = new Dayfly([servers[1].url, servers[0].url], LONG_TIMEOUTS);
      assert.equal((await browser(cookie).visit(`${await serve(t, expressSite(failingOver))}/view`)).user, "anna");
      assert.equal((await anna.visit(`${eager}/change?value=pears`)).value, "pears");
      // A cache reports that its write may be lost.
      await assert.rejects(new KeyvDayfly(servers[1].db).delete("price"), { code: "no_replica" });
      assert.equal(await new KeyvDayfly(servers[1].db, { outage: "accept" }).set("price", "20"), true);
      // An empty session fails no page, but storing a user in it is a login.
      for (let page = 0; page < 2; page++) assert.deepEqual(await ben.visit(`${eager}/view`), {});
      assert.equal(await ben.visit(`${eager}/plain-login?value=ben`), 503);
      assert.equal((await cleo.visit(`${accepting}/login?value=cleo`)).user, "cleo");
    });
    const users = await Promise.all([anna, ben, cleo].map(async (it) => (await it.visit(`${healthy}/view`)).user));
    assert.deepEqual(users, ["anna", undefined, "cleo"]);
  });

  await t.test("Sessions takes any text as an id, and a save does not undo a logout", async () => {
    const sessions = new Sessions(servers[0].db, { prefix: "plain/", ttlMs: 60_000 });
    for (const id of [undefined, null, "", "\0", "\ud83e", "x".repeat(5000), "0".repeat(48)]) {
      await sessions.touch(id);
      assert.equal(await sessions.get(id), null);
    }
    await assert.rejects(sessions.set("chosen", {}), /id of a session/);
    await assert.rejects(sessions.create("anna"), /must be an object/);
    const id = await sessions.create({ user: "anna" });
    await sessions.destroy(id);
    await sessions.set(id, { user: "anna" });
    assert.equal(await sessions.get(id), null);
    for await (const entry of servers[0].db.list({ prefix: "plain/" })) assert.ok(entry.expires_at);
  });
});
