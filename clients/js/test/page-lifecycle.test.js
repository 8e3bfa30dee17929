// A page's client renews its token, follows a change of user, and pauses while the page is hidden.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Dayfly } from "dayfly";
import { makeKey, makeToken } from "dayfly/tokens";
import { LiveValue } from "../src/watches/live-value.js";
import { LONG_TIMEOUTS } from "./partition.js";
import { eventually, up } from "./servers.js";

const KEY = makeKey();

test("a page", async (t) => {
  const { url } = await up(t, "--replicas", "1", "--token-keys", KEY);
  const admin = new Dayfly(url, { ...LONG_TIMEOUTS, token: await makeToken(KEY, { may: "all" }) });
  await admin.gcounter("anna/n").increment(11);
  await admin.gcounter("ben/n").increment(22);
  function open(options) {
    const page = { user: "anna", fetches: 0 };
    const fetchToken = () => {
      page.fetches++;
      return makeToken(KEY, { may: ["read", "watch"], prefix: `${page.user}/` }, { expiresIn: 600 });
    };
    return Object.assign(page, { db: new Dayfly(url, { ...LONG_TIMEOUTS, fetchToken, ...options }) });
  }

  await t.test("fetches one token for all calls, and renews it before it expires", async (t) => {
    const page = open();
    await Promise.all(Array.from({ length: 20 }, (_, at) => page.db.gcounter(`anna/${at}`).get()));
    await page.db.gcounter("anna/n").get();
    assert.equal(page.fetches, 1);
    const later = Date.now() + 500_000;
    t.mock.method(Date, "now", () => later);
    await page.db.gcounter("anna/n").get();
    assert.equal(page.fetches, 2);
  });

  await t.test("renews a rejected token once", async () => {
    const page = open();
    await page.db.gcounter("anna/n").get();
    page.user = "ben";
    assert.equal(await page.db.gcounter("ben/n").get(), 22);
    await assert.rejects(page.db.gcounter("anna/n").get(), { code: "forbidden" });
    assert.equal(page.fetches, 3);
  });

  await t.test("uses no token that it requested before forgetToken", async () => {
    const page = open();
    const late = page.db.page({ prefix: "anna/" });
    assert.equal(page.fetches, 1);
    page.user = "ben";
    page.db.forgetToken();
    await assert.rejects(late, { code: "forbidden" });
  });

  for (const count of [1, 2]) {
    await t.test(`ends ${count} watches of the previous user`, async () => {
      const page = open();
      const watches = Array.from({ length: count }, () => page.db.gcounter("anna/n").watch());
      for (const watch of watches) assert.equal((await watch.next()).value, 11);
      const waiting = watches.map((watch) => assert.rejects(watch.next(), { code: "forbidden" }));
      page.user = "ben";
      page.db.forgetToken();
      await Promise.all(waiting);
    });
  }

  await t.test("clears the value that a component shows", async (t) => {
    const page = open();
    const live = new LiveValue(page.db.watch({ prefix: "anna/" })._origin());
    t.after(live.subscribe(() => {}));
    await eventually(() => assert.equal(live.state().value.values[0].value, 11));
    page.user = "ben";
    page.db.forgetToken();
    assert.equal(live.state().value, undefined);
  });

  await t.test("closes its connection while it is hidden", async (t) => {
    const document = (globalThis.document = Object.assign(new EventTarget(), { hidden: true }));
    t.after(() => delete globalThis.document);
    const streams = new Set();
    async function tracking(target, init) {
      const response = await fetch(target, init);
      const reader = response.body.getReader();
      streams.add(reader);
      const pull = async (out) => out.enqueue((await reader.read()).value);
      return new Response(
        new ReadableStream({ pull, cancel: () => (streams.delete(reader), reader.cancel()) }),
        response,
      );
    }
    const watch = open({ fetch: tracking }).db.gcounter("anna/n").watch();
    t.after(() => watch.return());
    assert.equal((await watch.next()).value, 11);
    const next = watch.next();
    await eventually(() => assert.equal(streams.size, 0));
    await admin.gcounter("anna/n").increment();
    Object.assign(document, { hidden: false }).dispatchEvent(new Event("visibilitychange"));
    assert.equal((await next).value, 12);
  });
});
