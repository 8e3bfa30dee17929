// A page does not wait for the renewal of its session, unless its process may be frozen.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { Dayfly } from "dayfly";
import { sessionStore } from "dayfly/express";
import { Sessions } from "dayfly/sessions";
import express from "express";
import session from "express-session";
import { timing } from "../src/base/time.js";
import { LONG_TIMEOUTS } from "./partition.js";
import { eventually, serve, up } from "./servers.js";

const ID = "0".repeat(48);

/** Returns a client whose renewals wait until the test calls them, with a response or without. */
function holdingRenewals(url) {
  const held = [];
  async function send(to, init) {
    const isRenewal = init.body?.includes('"expire"') && !init.body.includes('"set"');
    return (isRenewal && (await new Promise((resolve) => held.push(resolve)))) || fetch(to, init);
  }
  return { held, db: new Dayfly(url, { ...LONG_TIMEOUTS, fetch: send }) };
}

test("a renewal", async (t) => {
  const { url } = await up(t, "--replicas", "1");

  for (const resave of [false, true]) {
    await t.test(`does not delay an Express page with resave: ${resave}`, async (t) => {
      const { db, held } = holdingRenewals(url);
      const app = express();
      app.use(session({ store: sessionStore(session, db), secret: "made-up", resave, saveUninitialized: false }));
      app.get("/login", (request, response) => response.send((request.session.user = "anna")));
      app.get("/", (request, response) => response.send(request.session.user));
      const site = await serve(t, app);
      const [cookie] = (await fetch(`${site}/login`)).headers.getSetCookie()[0].split(";");
      assert.equal(await (await fetch(site, { headers: { cookie } })).text(), "anna");
      await eventually(() => assert.equal(held.length, 1));
      held[0]();
    });
  }

  await t.test("is sent once for a burst, and again after a silent failure", async (t) => {
    t.mock.method(timing, "now", () => 0);
    t.mock.method(Date, "now", () => 0);
    const { db, held } = holdingRenewals(url);
    const sessions = new Sessions(db);
    for (const count of [1, 2]) {
      await sessions.touch(ID);
      await nextTurn();
      await sessions.touch(ID);
      await eventually(() => assert.equal(held.length, count));
      held.at(-1)(Response.json({ error: { code: "forbidden", message: "" } }, { status: 403 }));
      assert.equal(await sessions.get(ID), null);
      assert.equal(held.length, count);
    }
  });

  await t.test("shares a request with those that follow shortly, until a load needs it", async (t) => {
    t.mock.method(timing, "startTimer", () => () => {});
    const { db, held } = holdingRenewals(url);
    const sessions = new Sessions(db);
    for (const digit of "012") await sessions.touch(digit.repeat(48)).then(() => nextTurn());
    assert.equal(held.length, 0);
    const loading = sessions.get(ID);
    await eventually(() => assert.equal(held.length, 1));
    held[0]();
    assert.deepEqual([await loading, held.length], [null, 1]);
  });

  await t.test("is awaited in a function", async (t) => {
    process.env.AWS_LAMBDA_FUNCTION_NAME = "made-up";
    t.after(() => delete process.env.AWS_LAMBDA_FUNCTION_NAME);
    const { db, held } = holdingRenewals(url);
    const touching = new Sessions(db).touch(ID).then(() => "done");
    await eventually(() => assert.equal(held.length, 1));
    assert.equal(await Promise.race([touching, nextTurn("waiting")]), "waiting");
    held[0]();
    assert.equal(await touching, "done");
  });
});
