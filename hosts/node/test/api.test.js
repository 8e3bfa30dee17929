import assert from "node:assert/strict";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { connect, Dayfly, JsonNumber } from "dayfly-embedded";
import { rateLimitStore, sessionStore } from "dayfly-embedded/express";
import express from "express";
import { rateLimit } from "express-rate-limit";
import session from "express-session";
import { eventually, serve } from "../../../clients/js/test/servers.js";
import { newCluster, open, scratchDirectory } from "./databases.js";
import { blocks, readPage } from "./pages.js";

for (const [mode, options] of Object.entries({ "in memory": {}, "with a broker": newCluster() })) {
  test(`the client's API ${mode}`, async (t) => {
    const calls = [];
    const webhook = await serve(t, async (request, response) => {
      calls.push([request.url, await text(request)]);
      response.end();
    });
    const db = await open(t, { ...options, triggerHosts: [new URL(webhook).host] });

    await t.test("names and values arrive unchanged", async () => {
      for (const key of ["a", "..", "/a//b?c#d%2F", "it's é😀", "\ufeffx"]) {
        const value = { key, big: 2n ** 60n, long: key.repeat(100) };
        assert.equal((await db.lwwregister(key).read()).exists, false);
        await db.lwwregister(key).set(value);
        assert.deepEqual(await db.lwwregister(key).get(), value);
        assert.deepEqual((await db.read([db.lwwregister(key), db.gset(key)])).values, [value, undefined]);
      }
    });

    await t.test("concurrent and repeated writes count once each", async () => {
      await Promise.all(Array.from({ length: 500 }, () => db.gcounter("n").increment()));
      for (const _ of [1, 2]) await db.gcounter("n").increment(1, { idempotencyKey: "once" });
      assert.equal(await db.gcounter("n").get(), 501);
    });

    await t.test("a removal affects only what was observed", async () => {
      await db.orset("s").add([1]);
      const { observed } = await db.orset("s").read();
      await db.orset("s").add([2]);
      await assert.rejects(db.orset("s").remove([1], { observed: `${observed}\nx: y` }), { status: 400 });
      assert.deepEqual(await db.orset("s").remove([1, 2], { observed, minimal: false }), [2]);
    });

    await t.test("watches, views and until follow writes", async () => {
      await db.view("sum").define({ from: { prefix: "w/" }, steps: [{ sum: "/value" }] });
      const watches = [db.gcounter("w/a").watch(), db.view("sum").watch()];
      for (const watch of watches) assert.equal((await watch.next()).value, 0);
      const reached = db.gcounter("w/a").until(100);
      // The watches are not read meanwhile, so their streams are paused.
      for (let count = 0; count < 100; count++) await db.gcounter("w/a").increment();
      assert.equal(await reached, 100);
      for (const watch of watches) for await (const value of watch) if (value === 100) break;
    });

    await t.test("bounded counters and limiters stop at their limits", async () => {
      await db.bcounter("stock").increment(3);
      assert.equal(await db.bcounter("stock").decrement(2), 1);
      await assert.rejects(db.bcounter("stock").decrement(2), { code: "insufficient", outcome: "refused" });
      const limiter = db.limiter("logins", { limit: 2, windowMs: 600_000 });
      for (const allowed of [true, true, false]) assert.equal((await limiter.hit("ada")).allowed, allowed);
    });

    await t.test("a watch sees a key expire", async () => {
      await db.ewflag("brief").enable();
      const watch = db.ewflag("brief").watch();
      assert.equal((await watch.next()).value, true);
      await db.ewflag("brief").expire({ expiresIn: 1 });
      for await (const value of watch) if (!value) break;
      assert.equal((await db.ewflag("brief").read()).exists, false);
    });

    await t.test("triggers write and call webhooks", async () => {
      const when = { type: "ewflag", key: "go", until: true };
      await db.trigger("write").define({ when, write: [{ type: "gset", key: "fired", add: [1] }] });
      await db.trigger("call").define({ when, call: { url: `${webhook}/hook`, body: "é" } });
      await db.ewflag("go").enable();
      await db.gset("fired").until([1]);
      await eventually(async () => assert.equal((await db.trigger("call").get()).state, "done"));
      assert.equal(calls[0][0], "/hook");
      assert.match(calls[0][1], /"é"/);
    });

    await t.test("the Express stores keep sessions and limit requests", async (t) => {
      const app = express()
        .use(rateLimit({ limit: 2, windowMs: 600_000, store: rateLimitStore(db) }))
        .use(session({ secret: "test", resave: false, saveUninitialized: false, store: sessionStore(session, db) }))
        .use((request, response) => response.json((request.session.visits = (request.session.visits ?? 0) + 1)));
      const url = await serve(t, app);
      const first = await fetch(url);
      const headers = { cookie: first.headers.get("set-cookie").split(";")[0] };
      assert.deepEqual([await first.json(), await (await fetch(url, { headers })).json()], [1, 2]);
      assert.equal((await fetch(url)).status, 429);
    });

    await t.test("errors, signals and deadlines work as in the client", async () => {
      await assert.rejects(db.view("none").get(), { name: "DayflyError", code: "no_such_view" });
      await assert.rejects(db.gcounter("n").get({ signal: AbortSignal.abort() }), { code: "aborted" });
      await assert.rejects(db.gcounter("n").until(1e6, { deadlineMs: 50 }), { code: /not_yet|timeout/ });
      await assert.rejects(db.lwwregister("huge").set("x".repeat(3 << 20)), { status: 413 });
    });

    await t.test("an export can be imported into another instance", async (t) => {
      const other = await open(t);
      assert.equal(await other.count(), 0);
      await other.import(db.export({ prefix: "n" }));
      assert.equal(await other.gcounter("n").get(), 501);
    });
  });
}

test("a session token carries writes to another replica", async (t) => {
  const cluster = newCluster();
  const [a, b] = await Promise.all([open(t, cluster), open(t, cluster)]);
  for (let count = 1; count <= 20; count++) {
    await a.gcounter("n").increment();
    b.session.import(a.session.export());
    assert.equal(await b.gcounter("n").get(), count);
  }
});

test("a thousand watches start, and end with close", async (t) => {
  const db = await open(t);
  await db.gcounter("0").increment();
  const watches = Array.from({ length: 1000 }, (_, at) => db.gcounter(String(at)).watch());
  const next = () => Promise.all(watches.map((watch) => watch.next()));
  for (const [at, { value }] of (await next()).entries()) assert.equal(value, at === 0 ? 1 : 0);
  const [results] = await Promise.all([next(), db.close()]);
  assert(results.every(({ done }) => done));
});

test("a read uses no timer, abort controller or Headers", async (t) => {
  const db = await open(t, { exactNumbers: true });
  await db.ready();
  await db.lwwregister("a").set(new JsonNumber("1.0"));
  const spies = ["setTimeout", "AbortController", "Headers"].map((name) => {
    // Node defines some globals as getters until their first use.
    Object.defineProperty(globalThis, name, { value: globalThis[name], writable: true });
    return t.mock.method(globalThis, name);
  });
  assert.deepEqual([await db.lwwregister("a").get(), await db.lwwregister("b").get()], [new JsonNumber("1.0"), null]);
  for (const spy of spies) assert.equal(spy.mock.callCount(), 0);
});

test("a loop of reads lets timers run", async (t) => {
  const flag = (await open(t)).ewflag("stop");
  await flag.disable();
  setTimeout(() => flag.enable(), 20);
  for (let reads = 0; !(await flag.get()); reads++) assert(reads < 1e6);
});

test("options override variables, and invalid ones are named", async (t) => {
  const db = await open(t, { env: { DAYFLY_CLUSTER: "shop", DAYFLY_NAME: "a" }, name: "b" });
  const { cluster, name } = await db.status();
  assert.deepEqual([cluster, name], ["shop", "b"]);
  for (const [options, message] of [
    ["http://127.0.0.1:8080", /options instead of a URL/],
    [{ brokr: "x" }, /brokr/],
    [{ token: "x" }, /token/],
    [{ fetch }, /fetch/],
    [{ storeMib: 0 }, /store-mib/],
    [{ cluster: {} }, /cluster must be/],
    [{ deadlineMs: -1 }, /deadlineMs/],
    [{ log: true }, /brokerLog/],
    [{ data: ":memory:", session: "a b" }, /session/],
    [{ env: { DAYFLY_STORE_MIB: "x" } }, /DAYFLY_STORE_MIB/],
  ]) {
    assert.throws(() => new Dayfly(options), { name: "TypeError", message });
    await assert.rejects(connect(options), { name: "TypeError", message });
  }
});

test("the declarations list exactly the documented settings", () => {
  const row = /^\| `([\w-]+)`(?:\\\||[^|])*\| [\w, ]*\bembedded\b/gm;
  const rows = readPage("docs/reference/settings.md").matchAll(row);
  const documented = Array.from(rows, ([, name]) => name.replace(/-(.)/g, (_, letter) => letter.toUpperCase()));
  const declared = /interface Settings [^}]*/.exec(readPage("hosts/node/index.d.ts"))[0].match(/(?<=^ {2})\w+/gm);
  assert.deepEqual(declared.sort(), documented.sort());
});

for (const page of ["README.md", "docs/guides/redis.md", "docs/guides/embedded.md", "hosts/node/README.md"]) {
  test(`the examples in ${page} return the documented values`, async () => {
    const code = (page.endsWith("redis.md") ? blocks(page).join("") : blocks(page)[0])
      .replaceAll('Dayfly("http://127.0.0.1:8080")', 'Dayfly({ data: ":memory:" })')
      .replace('"shop-data"', JSON.stringify(scratchDirectory()))
      .replace(/ from "dayfly(-embedded)?";/g, ` from "${import.meta.resolve("dayfly-embedded")}";`)
      .replace(/^(.*);\s\/\/ => (.*)$/gm, "results.push([$1, $2]);");
    const { results } = await import(`data:text/javascript,${encodeURIComponent(`export const results = [];${code}`)}`);
    assert(results.length > 0);
    for (const [actual, expected] of results) assert.deepEqual(actual, expected);
  });
}

test("concurrent writes are applied in the order of their calls", async (t) => {
  const db = await connect({ env: {}, data: ":memory:", log() {} });
  t.after(() => db.close());
  const { set, get } = db.lwwregister("k");
  const kinds = [(text) => set(text), (text) => set(text, { confirm: "local" }), (text) => set(text.repeat(9000))];
  for (let choice = 0; choice < 81; choice++) {
    const calls = [...choice.toString(3).padStart(4, "0")].map((kind, at) => kinds[kind](String(at)));
    assert.deepEqual(
      (await Promise.all(calls)).map(([first]) => first),
      ["0", "1", "2", "3"],
    );
    assert.equal((await get())[0], "3");
  }
});
