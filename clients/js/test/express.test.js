import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { test } from "node:test";
import { promisify } from "node:util";
import { Dayfly } from "dayfly";
import { rateLimitStore, sessionStore } from "dayfly/express";
import express from "express";
import { rateLimit } from "express-rate-limit";
import session from "express-session";
import { LONG_TIMEOUTS, twoNodes } from "./partition.js";
import { clusterName, dayfly, eventually, makeToken, serve, setting, TOKEN_KEYS, up } from "./servers.js";

const HOUR_MS = 3_600_000;
const RACES = 100;

/** Serves an application with sliding sessions. */
async function site(t, /** @type {Dayfly} */ db, /** @type {import("dayfly/express").SessionStoreOptions} */ options) {
  const store = sessionStore(session, db, options);
  const held = new EventEmitter().setMaxListeners(RACES);
  const app = express();
  const cookie = { maxAge: HOUR_MS };
  app.use(session({ store, cookie, secret: "test", resave: false, saveUninitialized: false, rolling: true }));
  app.get("/login", (req, res, next) =>
    req.session.regenerate((error) => {
      if (error) return next(error);
      req.session.user = "anna";
      res.send(req.sessionID);
    }),
  );
  app.get("/me", (req, res) => res.send(req.session.user ?? "nobody"));
  app.get("/hold", (req, res) => held.emit(req.sessionID, req, res));
  app.get("/logout", (req, res, next) => req.session.destroy((error) => (error ? next(error) : res.send("done"))));
  // Errors of a touch arrive here after the response has begun.
  const errors = [];
  app.use((error, _req, res, _next) => (errors.push(error), res.end()));
  const url = await serve(t, app);

  async function send(path, user) {
    const response = await fetch(url + path, { headers: { cookie: user?.cookie ?? "" } });
    const text = await response.text();
    if (errors.length > 0) throw errors.pop();
    return { text, cookie: response.headers.get("set-cookie")?.split(";")[0] };
  }

  return {
    store,
    login: (user) => send("/login", user).then(({ text, cookie }) => ({ id: text, cookie })),
    me: async (user) => (await send("/me", user)).text,
    logout: (user) => send("/logout", user),
    /** Starts a request that loads the session. Returns a function that edits it and responds. */
    async hold(user) {
      const response = send("/hold", user);
      const [req, res] = await once(held, user.id);
      assert.equal(req.session.user, "anna");
      return async (edit) => (await edit(req.session), res.end(), response);
    },
  };
}

const touch = () => {};
const modify = (data) => (data.cart = ["pears"]);

test("express-session on two replicas", async (t) => {
  const { clients, converge, apart } = await twoNodes(t);
  const sites = (t, prefix, options) => Promise.all(clients.map((db) => site(t, db, { prefix, ...options })));
  const [db] = clients;

  for (const edit of [touch, modify]) {
    for (const order of ["at the same time", "after the logout has replicated", "during a partition"]) {
      await t.test(`${RACES} logouts hold against requests that ${edit.name} the session ${order}`, async (t) => {
        const prefix = `${edit.name} ${order}/`;
        const [a, b] = await sites(t, prefix);
        const users = await Promise.all(Array.from({ length: RACES }, () => a.login()));
        await converge();
        const requests = await Promise.all(users.map(b.hold));
        const logOut = () => Promise.all(users.map(a.logout));
        const finish = () => Promise.all(requests.map((request) => request(edit)));
        if (order === "at the same time") {
          for (const [index, user] of users.entries()) await Promise.all([a.logout(user), requests[index](edit)]);
        } else if (order === "during a partition") await apart(() => logOut().then(finish));
        else await logOut().then(converge).then(finish);
        await converge();
        for (const it of [a, b]) assert.deepEqual(await Promise.all(users.map(it.me)), Array(RACES).fill("nobody"));
        assert.deepEqual(await b.store.all(), {});
        if (edit === touch) assert.equal(await db.count({ prefix, type: "lwwregister" }), 0);
        for await (const entry of db.list({ prefix })) assert(entry.expires_at, `${entry.type} never expires`);
      });
    }
  }

  await t.test("a request that outlives the record of the logout does not undo it", async (t) => {
    const [a] = await sites(t, "outlived/");
    const user = await a.login();
    const request = await a.hold(user);
    await a.logout(user);
    await db.dwflag(`outlived/${user.id}`).expire({ expiresIn: 0.01 });
    await eventually(async () => assert.equal(await db.count({ prefix: `outlived/${user.id}` }), 0));
    await request(modify);
    assert.equal(await a.me(user), "nobody");
  });

  await t.test("a replica can end a session that it has not received", async (t) => {
    const [a, b] = await sites(t, "unseen/");
    let user;
    await apart(async () => b.store.destroy((user = await a.login()).id));
    await a.store.set(user.id, { cookie: {}, user: "anna" });
    assert.deepEqual([await a.me(user), await b.me(user)], ["nobody", "nobody"]);
  });

  await t.test("a touch extends the session and keeps a concurrent change", async (t) => {
    const [a, b] = await sites(t, "slides/");
    const user = await a.login();
    await converge();
    const [first, second] = [await a.hold(user), await b.hold(user)];
    await first(modify).then(converge);
    const keys = [db.dwflag(`slides/${user.id}`), db.lwwregister(`slides/${user.id}`)];
    for (const key of keys) await key.expire({ expiresIn: 600 });
    await converge();
    await second(touch);
    // A page does not wait for its renewal.
    for (const key of keys) await eventually(async () => assert((await key.read()).expiresAt > Date.now() + 600_000));
    await converge();
    assert.deepEqual((await a.store.get(user.id)).cart, ["pears"]);
  });

  await t.test("sessions expire with their cookie, or after ttlMs", async (t) => {
    const [a] = await sites(t, "expires/", { ttlMs: 50 });
    const request = await a.hold(await a.login());
    await request((data) => (data.cookie.maxAge = 1000));
    await a.store.set("plain", { cookie: {} });
    await a.store.set("past", { cookie: { expires: new Date(0) } });
    await eventually(async () => assert.equal(await a.store.length(), 0));
    assert.equal(await db.count({ prefix: "expires/", type: "lwwregister" }), 0);
  });

  await t.test("regenerates, lists and clears sessions, and keeps their data exactly", async (t) => {
    const [a] = await sites(t, "all/");
    const old = await a.login();
    const user = await a.login(old);
    assert.deepEqual([await a.me(old), await a.me(user)], ["nobody", "anna"]);
    const data = { cookie: {}, z: 1e20, a: "\ud83e" };
    await promisify(a.store.set)("a/b", data);
    assert.equal(JSON.stringify((await promisify(a.store.all)())["a/b"]), JSON.stringify(data));
    assert.equal(await promisify(a.store.length)(), 2);
    await promisify(a.store.clear)();
    assert.deepEqual([await a.store.length(), await a.me(user)], [0, "nobody"]);
  });

  await t.test("express-rate-limit shares a limit between the replicas", async (t) => {
    const logger = { error: t.mock.fn(), warn: t.mock.fn() };
    const options = { limit: 3, windowMs: HOUR_MS, skipSuccessfulRequests: true, logger };
    const stores = clients.map((client) => rateLimitStore(client));
    const limits = stores.map((store) => rateLimit({ ...options, store }));
    const respond = (req, res) => res.sendStatus(req.path === "/right" ? 200 : 401);
    const urls = await Promise.all(limits.map((limit) => serve(t, express().use(limit, respond))));

    assert.equal((await fetch(`${urls[0]}/right`)).status, 200);
    await eventually(async () => assert.equal(await limits[0].getKey("127.0.0.1"), undefined));
    const seen = [];
    for (const url of [...urls, ...urls]) {
      await converge();
      const { status, headers } = await fetch(`${url}/wrong`);
      seen.push(`${status} ${headers.get("x-ratelimit-remaining")} ${headers.get("retry-after") > 0}`);
    }
    assert.deepEqual(seen, ["401 2 false", "401 1 false", "401 0 false", "429 0 true"]);

    await limits[1].resetKey("127.0.0.1");
    await stores[1].decrement("127.0.0.1");
    for (const hits of [1, 2]) assert.equal((await stores[1].increment("127.0.0.1")).totalHits, hits);
    await stores[1].resetAll();
    assert.equal(await limits[1].getKey("127.0.0.1"), undefined);
    assert.equal(logger.error.mock.callCount() + logger.warn.mock.callCount(), 0);
  });
});

test("a logout works at a replica that its peer's writes have overfilled", async (t) => {
  const command = ["node", "--broker", setting("DAYFLY_TEST_BROKER"), "--cluster", clusterName()];
  const peer = new Dayfly((await dayfly(t, command)).url, LONG_TIMEOUTS);
  const db = new Dayfly((await dayfly(t, [...command, "--store-mib", "1"])).url, LONG_TIMEOUTS);
  const app = await site(t, db);
  const user = await app.login();
  for (let index = 0; index < 19; index++) await peer.lwwregister(`filler/${index}`).set("x".repeat(60_000));
  db.session.import(peer.session.export());
  await assert.rejects(db.dwflag("any").disable(), { code: "store_full" });
  await app.logout(user);
  assert.equal(await app.me(user), "nobody");
});

test("the stores work within an access token's prefix, and report errors", async (t) => {
  const { url } = await up(t, "--replicas", "1", "--token-keys", TOKEN_KEYS);
  const token = makeToken("--may", "read,write,delete", "--prefix", "app/");
  const db = new Dayfly(url, { ...LONG_TIMEOUTS, token });
  const inside = await site(t, db, { prefix: "app/session/" });
  const user = await inside.login();
  assert.equal(await inside.me(user), "anna");
  const request = await inside.hold(user);
  await assert.rejects(
    request((data) => (data.text = "x".repeat(70_000))),
    { code: "payload_too_large" },
  );
  await inside.logout(user);
  assert.equal(await inside.me(user), "nobody");
  await assert.rejects((await site(t, db, {})).me(user), { code: "forbidden" });

  const [allowed, forbidden] = [rateLimitStore(db, { prefix: "app/limit/" }), rateLimitStore(db)];
  for (const store of [allowed, forbidden]) rateLimit({ store });
  assert.equal((await allowed.increment("a")).totalHits, 1);
  await assert.rejects(forbidden.increment("a"), { code: "forbidden" });

  assert.throws(() => sessionStore(db), /express-session module/);
  assert.throws(() => sessionStore(session, db, { ttl: 60 }), /unknown option ttl/);
  assert.throws(() => rateLimitStore({ client: db }), /needs a client/);
  assert.throws(() => rateLimitStore(db, { prefix: "" }), /prefix/);
});
