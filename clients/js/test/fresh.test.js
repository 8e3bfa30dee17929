import assert from "node:assert/strict";
import { test } from "node:test";
import { Dayfly } from "dayfly";
import { sessionStore } from "dayfly/express";
import session from "express-session";
import { LONG_TIMEOUTS, twoNodes } from "./partition.js";
import { up } from "./servers.js";

test("the option fresh at a server that ignores it", async (t) => {
  const { url } = await up(t, "--replicas", "1");
  const sent = [];
  const ignoring = (target, { headers: { "dayfly-fresh": fresh, ...headers }, ...init }) => {
    sent.push(fresh);
    return fetch(target, { ...init, headers });
  };
  const [plain, db] = [false, true].map((fresh) => new Dayfly(url, { ...LONG_TIMEOUTS, fetch: ignoring, fresh }));

  await t.test("is not sent with writes, waits, watches or status", async () => {
    await db.gcounter("n").increment();
    await db.view("v").define({ from: { prefix: "n" } });
    await Promise.all([db.gcounter("n").until(1), db.status(), db.members(), db.gcounter("n").get({ fresh: false })]);
    for await (const _ of db.gcounter("n").watch()) break;
    assert.deepEqual(new Set(sent), new Set([undefined]));
    await assert.rejects(db.gcounter("n").until(1, { fresh: true }), /unknown option fresh/);
    await assert.rejects(db.gcounter("n").get({ fresh: "yes" }), /fresh must be/);
  });

  await t.test("fails every kind of read, unless it is best-effort", async () => {
    for (const read of [
      (client, options) => client.gcounter("n").get(options),
      (client, options) => client.gcounter("missing/key").get(options),
      (client, options) => client.read([client.gcounter("n")], options),
      (client, options) => client.count({}, options),
      (client, options) => client.keyPage({}, options),
      (client, options) => client.view("v").get(options),
    ]) {
      await assert.rejects(read(db), { code: "needs_upgrade" });
      await assert.rejects(read(plain, { fresh: true }), { code: "needs_upgrade" });
      assert.deepEqual(await read(db, { fresh: "best-effort" }), await read(db, { fresh: false }));
    }
  });

  await t.test("fails the session store, which cannot tell whether a session exists", async () => {
    sent.length = 0;
    // Only a fresh read can show that an unknown session does not exist.
    for (const fresh of [undefined, false]) {
      await assert.rejects(sessionStore(session, plain, { fresh }).get("a"), /drops the header dayfly-fresh/);
    }
    assert.deepEqual(sent, ["best-effort", "best-effort", undefined, "best-effort"]);
  });
});

test("a fresh read waits for a lagging replica, and a best-effort session falls back to the local copy", async (t) => {
  const { clients, apart } = await twoNodes(t);
  const [near, far] = clients.map((db) => sessionStore(session, db, { fresh: "best-effort" }));
  await near.set("a", { cookie: {}, cart: 1 });
  let count;
  await apart(async () => {
    await near.set("a", { cookie: {}, cart: 2 });
    await clients[0].gcounter("n").increment(1, { confirm: "broker" });
    count = clients[1]
      .gcounter("n")
      .get({ fresh: true })
      .catch((error) => error);
    assert.equal((await far.get("a")).cart, 1);
  });
  assert.equal(await count, 1);
});

test("a replica holds a best-effort read only once, even if it lacks the session's writes", async (t) => {
  const [{ url }, sent] = [await up(t, "--replicas", "1"), []];
  const lagging = (target, init) => {
    if (!target.includes("/v1/read")) return fetch(target, init);
    if (sent.push(init.headers["dayfly-fresh"]) > 1) return fetch(target, init);
    return Response.json({ error: { code: "not_yet", message: "behind" } }, { status: 503 });
  };
  const store = sessionStore(session, new Dayfly(url, { ...LONG_TIMEOUTS, fetch: lagging }), { fresh: "best-effort" });
  await store.set("a", { cookie: {}, user: "ann" });
  assert.equal((await store.get("a")).user, "ann");
  assert.deepEqual(sent, ["best-effort", undefined]);
});

test("a session's load is repeated until it is fresh, as when a peer has just been cut off", async (t) => {
  const { url } = await up(t, "--replicas", "1");
  const outdated = [true, true];
  const catchingUp = (target, init) =>
    target.includes("/v1/read") && outdated.pop()
      ? Response.json({ values: [{ value: true }, { value: "{}" }] }, { headers: { "dayfly-fresh": "false" } })
      : fetch(target, init);
  const store = sessionStore(session, new Dayfly(url, { ...LONG_TIMEOUTS, fetch: catchingUp }));
  assert.deepEqual([await store.get("ended"), outdated], [null, []]);
});
