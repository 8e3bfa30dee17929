// The session and limiter stores with unusual lifetimes and ids, and across a restart.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { test } from "node:test";
import { promisify } from "node:util";
import { Dayfly } from "dayfly";
import { rateLimitStore, sessionStore } from "dayfly/express";
import session from "express-session";
import { TEST_TIMEOUT_MS, up } from "./servers.js";

const HOUR_MS = 3_600_000;

test("the stores", async (t) => {
  const server = await up(t, "--replicas", "1");
  const db = new Dayfly(server.url, { deadlineMs: TEST_TIMEOUT_MS, timeoutMs: TEST_TIMEOUT_MS });
  const store = sessionStore(session, db);
  const load = promisify(store.load.bind(store));
  const hours = ({ cookie }) => Math.round(cookie.maxAge / HOUR_MS);

  await t.test("report the remaining time of a renewed cookie", async () => {
    await store.set("rolling", { cookie: { originalMaxAge: 5 * HOUR_MS, expires: new Date(Date.now() - HOUR_MS) } });
    await store.touch("rolling", (await load("rolling")).touch());
    assert.equal(hours(await load("rolling")), 5);
    await db.lwwregister("session/rolling").expire({ expiresIn: 7200 });
    assert.equal(hours(await load("rolling")), 2);
  });

  await t.test("keep a new maxAge, and a change that was saved meanwhile", async () => {
    const loaded = await load("rolling");
    await store.set("rolling", { ...loaded, cart: 1 });
    loaded.cookie.maxAge = 100 * HOUR_MS;
    await store.touch("rolling", loaded);
    const renewed = (await load("rolling")).touch();
    assert.deepEqual([hours(renewed), renewed.cart], [100, 1]);
  });

  await t.test("accept cookies that expire in the far future", async () => {
    const expires = new Date("9999-12-31");
    for (const cookie of [{ expires }, new session.Cookie({ expires })]) {
      await store.set("far", { cookie });
      await store.touch("far", { cookie });
      assert.deepEqual((await load("far")).cookie.expires, expires);
    }
  });

  await t.test("hash exactly the ids that do not fit in a key", async () => {
    const [hits, limiter] = [rateLimitStore(db, { prefix: "l/" }), db.limiter("l", { limit: 2, windowMs: HOUR_MS })];
    hits.init({ windowMs: HOUR_MS });
    // The lengths cover both sides of SHA-256's padding boundaries.
    for (const id of [...[1022, 1023, 1024, 1079, 1080].map((n) => "t".repeat(n)), "é".repeat(511), "€".repeat(341)]) {
      await hits.increment(id);
      assert.deepEqual([(await limiter.hit(id)).allowed, (await limiter.hit(id)).allowed], [true, false]);
      const name = Buffer.byteLength(id) > 1022 ? `sha256:${createHash("sha256").update(id).digest("hex")}` : id;
      assert.equal(await db.pncounter(`l/${name}`).get(), 2);
      await hits.resetKey(id);
      assert.equal((await limiter.peek(id)).remaining, 2);
    }
  });

  await t.test("send fresh with reads and hits only, and trust a fresh read of an unknown session", async () => {
    await db.pncounter("fresh/without-ttl").increment();
    const sent = [];
    const recording = (url, init) => (sent.push(init.headers["dayfly-fresh"]), fetch(url, init));
    const client = new Dayfly(server.url, { deadlineMs: TEST_TIMEOUT_MS, fetch: recording });
    assert.equal(await sessionStore(session, client, { fresh: true }).get("unknown"), null);
    assert.deepEqual(sent.splice(0), ["best-effort"]);
    await client.limiter("fresh", { limit: 2, windowMs: HOUR_MS }).hit("without-ttl", { fresh: true });
    assert.deepEqual(sent, ["true"]);
  });

  await t.test("serve visitors after a restart lost the data, which other calls still report", async (t) => {
    const other = new Dayfly(server.url, { deadlineMs: TEST_TIMEOUT_MS, session: db.session.export() });
    await server.kill();
    await up(t, "--replicas", "1", "--listen", new URL(server.url).host);
    const [returning] = await Promise.all([
      sessionStore(session, other).get("rolling"),
      store.set("new", { cookie: {}, user: "anna" }),
    ]);
    assert.deepEqual([returning, (await store.get("new")).user], [null, "anna"]);
    await assert.rejects(db.gcounter("n").get(), { code: "session_lost" });
  });
});

test("a replica that lacks a logout does not serve the session", async () => {
  for (const urls of [["http://behind.invalid", "http://current.invalid"], ["http://slow.invalid"]]) {
    let hasArrived = false;
    async function fetch(url, { headers }) {
      hasArrived ||= url.includes("slow") && headers.prefer.endsWith("wait=1") && !headers["dayfly-fresh"];
      const isBehind = !hasArrived && !url.includes("current");
      if (isBehind && headers["dayfly-after"]) {
        return Response.json({ error: { code: "not_yet", message: "behind" } }, { status: 503 });
      }
      return Response.json({ values: [{ value: isBehind }, { value: "{}" }] }, { headers: { "dayfly-fresh": "true" } });
    }
    const db = new Dayfly(urls, { fetch, deadlineMs: TEST_TIMEOUT_MS, session: `01${"ab".repeat(16)}01` });
    assert.equal(await sessionStore(session, db).get("anna"), null);
  }
});
