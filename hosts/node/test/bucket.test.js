// Bucket-only clusters on a store that is slow, limited or read-only.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createServer } from "node:http";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { rateLimitStore, sessionStore } from "dayfly-embedded/express";
import { eventually, setting } from "../../../clients/js/test/servers.js";
import { listen } from "./http-servers.js";
import { DENIED, LOST_RACE, MemoryBucket, SLOW_DOWN } from "./memory-bucket.js";

const FRESH = { fresh: true };
const SESSION = { user: "ann", cookie: { originalMaxAge: 3_600_000 } };
const makeKey = () => execFileSync(setting("DAYFLY"), ["token", "key", "cluster"], { encoding: "utf8" }).trim();
const never = () => new Promise(() => {});
const sessions = (db, options) => sessionStore({ Store: class {} }, db, options);
const isCommit = ({ method, name }) => method === "PUT" && name === "head";

describe("sessions", { concurrency: true }, () => {
  test("a function shows a logout that has failed only once the others can see it", async (t) => {
    const bucket = await MemoryBucket.start(t);
    const [server, invoke] = [await bucket.server("server"), await bucket.function("function")];
    await invoke(30_000, (db) => sessions(db).set("id", { ...SESSION }));
    const isOwnCommit = (request) => request.user === "function" && isCommit(request);
    bucket.intercept = (request) => (isOwnCommit(request) ? SLOW_DOWN : undefined);
    await assert.rejects(invoke(1500, (db) => sessions(db).destroy("id")));
    assert.equal((await sessions(server).get("id")).user, "ann");
    // Reads overtake the commit, which loses two races.
    let losses = 2;
    bucket.intercept = (request) => (isOwnCommit(request) && losses-- > 0 ? LOST_RACE : undefined);
    await invoke(30_000, async (db) => {
      assert.equal(await sessions(db).get("id"), null);
      assert.equal(await sessions(server).get("id"), null);
    });
  });

  test("a logout waits for a store that is slow to accept it", async (t) => {
    const bucket = await MemoryBucket.start(t);
    const [first, second] = [sessions(await bucket.server("a")), sessions(await bucket.server("b"))];
    await first.set("id", { ...SESSION });
    // This is longer than the default deadline.
    bucket.writeIntervalMs = 2500;
    await first.destroy("id");
    assert.ok(!(await second.get("id")));
  });

  test("a page with a session and a rate limit costs fewer than three PUTs", async (t) => {
    const bucket = await MemoryBucket.start(t);
    const db = await bucket.server("a");
    const [store, limits] = [sessions(db), rateLimitStore(db)];
    limits.init({ windowMs: 900_000 });
    await store.set("id", { ...SESSION });
    bucket.requests.length = 0;
    for (let page = 0; page < 200; page++) {
      await limits.increment("id");
      await store.touch("id", await store.get("id"));
    }
    const puts = bucket.requests.filter((it) => it.method === "PUT" || !it.name).length;
    const gets = bucket.requests.filter((it) => it.method === "GET" && it.name).length;
    t.diagnostic(`per page: ${puts / 200} PUTs and LISTs, and ${gets / 200} GETs`);
    assert.ok(puts / 200 < 3);
  });

  test("in an outage, a login fails, and a change succeeds only if `outage` says so", async (t) => {
    const bucket = await MemoryBucket.start(t);
    const db = await bucket.server("a");
    const [accepting, failing] = [sessions(db, { outage: "existing" }), sessions(db)];
    await accepting.set("id", { ...SESSION });
    bucket.intercept = never;
    const change = async (store, cart) => store.set("id", Object.assign(await store.get("id"), { cart }));
    await change(accepting, "pears");
    await assert.rejects(change(failing, "plums"), { code: "no_replica" });
    await assert.rejects(accepting.set("new", { ...SESSION }), { code: "no_replica" });
  });
});

describe("short invocations", { concurrency: true }, () => {
  test("a frozen function's lease is taken over, and its decrement never takes effect", async (t) => {
    const bucket = await MemoryBucket.start(t);
    const shop = await bucket.server("shop");
    await shop.bcounter("tickets").increment(1);
    const invoke = await bucket.function("buyer");
    let commits = 0;
    // The lease is stored, and the decrement is not.
    bucket.intercept = (request) => (request.user === "buyer" && isCommit(request) && ++commits > 1 ? never() : null);
    await assert.rejects(invoke(2000, (db) => db.bcounter("tickets").decrement(1)));
    assert.ok(commits > 1);
    await eventually(() => shop.bcounter("tickets").decrement(1));
    bucket.intercept = async () => undefined;
    await eventually(() => invoke(10_000, (db) => db.gcounter("later").increment()));
    await shop.bcounter("tickets").increment(5);
    assert.equal(await shop.bcounter("tickets").get(FRESH), 5);
    assert.equal(await invoke(10_000, (db) => db.bcounter("tickets").get(FRESH)), 5);
  });

  test("a job fires its trigger before it closes, and a cold function fires one on a view", async (t) => {
    const [bucket, called] = [await MemoryBucket.start(t), []];
    const hook = createServer((request, response) => response.end(called.push(request.url) && ""));
    const options = { triggerHosts: await listen(t, hook) };
    const call = (path) => ({ url: `http://${options.triggerHosts}/${path}` });
    const setup = await bucket.server("setup", options);
    for (let from = 0; from < 20_000; from += 1000) {
      const increment = (_, at) => ({ type: "gcounter", key: `score/${from + at}`, increment: 1 });
      await setup.batch(Array.from({ length: 1000 }, increment));
    }
    await setup.view("total").define({ from: { prefix: "score/" }, steps: [{ sum: "/value" }] });
    await setup.trigger("view").define({ when: { view: "total", until: 20_001 }, call: call("view") });
    await setup.trigger("plain").define({ when: { type: "gcounter", key: "n", until: 1 }, call: call("plain") });
    await setup.close();
    bucket.intercept = () => sleep(30);
    const job = await bucket.server("job", options);
    await job.gcounter("n").increment();
    await job.close();
    assert.deepEqual(called, ["/plain"]);
    const invoke = await bucket.function("cold", options);
    await invoke(30_000, (db) => db.gcounter("score/0").increment());
    assert.deepEqual(called, ["/plain", "/view"]);
  });

  test("snapshots that outlast their invocations are adopted", async (t) => {
    const bucket = await MemoryBucket.start(t);
    const uploads = [];
    // An upload ends only after its invocation.
    bucket.intercept = async ({ method, name }) => {
      if (method === "PUT" && name.startsWith("snapshot")) await new Promise((resolve) => uploads.push(resolve));
    };
    for (let index = 0; index < 16; index++) {
      const invoke = await bucket.function(`function${index}`);
      await invoke(2500, (db) => db.lwwregister("page").set(`${index}`.padEnd(33_000), { minimal: true }));
      for (const finish of uploads.splice(0)) finish();
    }
    const names = [...bucket.objects.keys()];
    const count = (kind) => names.filter((name) => name.startsWith(kind)).length;
    assert.ok(count("snapshot") >= 1 && count("snapshot") <= 3 && count("segment") <= 4, `${names}`);
    assert.equal((await (await bucket.server("reader")).lwwregister("page").get()).trim(), "15");
  });

  test("the log stays bounded if no invocation can upload the whole database", async (t) => {
    const bucket = await MemoryBucket.start(t);
    bucket.intercept = ({ method, name, headers }) => {
      const isWhole = method === "PUT" && name.startsWith("snapshot") && headers["content-length"] > 10_000;
      return isWhole ? { status: 500 } : undefined;
    };
    const [keys, writes] = [12, 96];
    const page = (db, index) => db.lwwregister(`page${index % keys}`);
    for (let first = 0; first < writes; first += 8) {
      const invoke = await bucket.function(`function${first}`);
      for (let index = first; index < first + 8; index++) {
        await invoke(20_000, (db) => page(db, index).set(`${index}`.padEnd(33_000), { minimal: true }));
      }
    }
    const bytes = [...bucket.objects.values()].reduce((sum, { body }) => sum + body.length, 0);
    assert.ok(bytes < 5 * keys * 33_000, `${bytes} bytes in ${[...bucket.objects.keys()]}`);
    const reader = await bucket.server("reader");
    for (let index = writes - keys; index < writes; index++) {
      assert.equal((await page(reader, index).get()).trim(), `${index}`);
    }
  });

  test("a write to a silent store fails within its invocation, with one account of its outcome", async (t) => {
    const bucket = await MemoryBucket.start(t);
    const invoke = await bucket.function("a");
    await invoke(10_000, (db) => db.gcounter("n").increment());
    bucket.intercept = (request) => (isCommit(request) ? never() : undefined);
    const retries = [];
    const write = (db) => db.gcounter("n").increment(1, { onRetry: (error) => retries.push(error) });
    const error = await invoke(2000, write).catch((it) => it);
    assert.equal(error.outcome, "unknown");
    assert.doesNotMatch(error.message, /nothing was applied/);
    assert.ok(retries.length <= 1, `${retries}`);
  });
});

describe("the store", { concurrency: true }, () => {
  test("a requested snapshot may take longer than a confirm", async (t) => {
    const bucket = await MemoryBucket.start(t);
    const db = await bucket.server("a");
    const url = await db.listen(0);
    const snapshot = () => fetch(`${url}/v1/snapshot`, { method: "POST" });
    await db.gcounter("n").increment();
    await snapshot();
    // The upload, the commit, the listing and the deletions then take 12 s together.
    bucket.intercept = () => sleep(3000);
    assert.equal((await snapshot()).status, 204);
    assert.equal([...bucket.objects.keys()].filter((name) => name.startsWith("snapshot")).length, 1);
  });

  test("a read-only replica rejects writes, keeps reading, and writes once it may", async (t) => {
    const bucket = await MemoryBucket.start(t);
    const writer = await bucket.server("writer");
    await writer.lwwregister("flag").set("old");
    bucket.intercept = async ({ method, user }) => (method === "PUT" && user === "reader" ? DENIED : undefined);
    const flag = (await bucket.server("reader")).lwwregister("flag");
    await assert.rejects(flag.set("rejected"), { code: "forbidden", message: /nothing was applied.*AccessDenied/ });
    assert.equal(await flag.get(), "old");
    await writer.lwwregister("flag").set("new");
    assert.equal(await flag.get(FRESH), "new");
    bucket.intercept = async () => undefined;
    await eventually(() => flag.set("allowed"));
    assert.equal(await writer.lwwregister("flag").get(FRESH), "allowed");
  });

  test("a write is discarded if the replica has lost its right to write", async (t) => {
    const bucket = await MemoryBucket.start(t);
    const flag = (await bucket.server("a")).lwwregister("flag");
    await flag.set("old");
    bucket.intercept = async ({ method }) => (method === "PUT" ? DENIED : undefined);
    await assert.rejects(flag.set("rejected"));
    assert.equal(await flag.get(FRESH), "old");
  });

  test("replicas with one name and one start time lose no write", async (t) => {
    const bucket = await MemoryBucket.start(t);
    await bucket.server("creator");
    const now = Date.now();
    const clock = t.mock.method(Date, "now", () => now);
    const twins = await Promise.all(["a", "b"].map((user) => bucket.server(user, { name: "twin" })));
    clock.mock.restore();
    const incarnations = await Promise.all(twins.map(async (db) => (await db.status()).incarnation));
    assert.equal(incarnations[0], incarnations[1]);
    for (const db of [...twins, ...twins]) await db.gcounter("n").increment();
    for (const db of twins) assert.equal(await db.gcounter("n").get(FRESH), 4);
  });

  test("a throttled write waits as long as the store asks, and its error names the store", async (t) => {
    const bucket = await MemoryBucket.start(t);
    const db = await bucket.server("a");
    await db.gcounter("n").increment();
    const before = bucket.requests.filter(isCommit).length;
    bucket.intercept = async (it) => (isCommit(it) ? { ...SLOW_DOWN, headers: { "retry-after": "13" } } : undefined);
    await assert.rejects(db.gcounter("n").increment(1, { deadlineMs: 12_000 }), /limiting the rate.*SlowDown/);
    assert.equal(bucket.requests.filter(isCommit).length - before, 1);
  });

  test("a write waits for a store that stalls, and does not hold up a read of another key", async (t) => {
    const bucket = await MemoryBucket.start(t);
    const db = await bucket.server("a");
    await Promise.all([db.gcounter("n").increment(), db.gcounter("other").increment()]);
    await sleep(1100);
    let resume;
    const stall = new Promise((resolve) => (resume = resolve));
    bucket.intercept = () => stall;
    const write = db.gcounter("n").increment(1, { onRetry: assert.ifError });
    assert.equal(await db.gcounter("other").get(), 1);
    resume();
    assert.equal(await write, 2);
  });

  test("weak ETags work, and so does a store that accepts only unquoted ones", async (t) => {
    const [weak, unquoted] = [await MemoryBucket.start(t), await MemoryBucket.start(t)];
    weak.etagPrefix = "W/";
    unquoted.intercept = async ({ headers }) => void (headers["if-match"] &&= `"${headers["if-match"]}"`);
    for (const bucket of [weak, unquoted]) {
      const servers = [await bucket.server("a"), await bucket.server("b")];
      for (const db of [...servers, ...servers]) await db.gcounter("n").increment();
      assert.equal(await servers[0].gcounter("n").get(FRESH), 4);
      assert.equal((await bucket.doctor()).code, 0);
    }
  });

  test("a reader downloads less than 5 kB per increment", async (t) => {
    const bucket = await MemoryBucket.start(t);
    const [writer, reader] = [await bucket.server("writer"), await bucket.server("reader")];
    for (let count = 1; count <= 300; count++) {
      await writer.gcounter("n").increment();
      assert.equal(await reader.gcounter("n").get(FRESH), count);
    }
    const bytes = bucket.requests.filter((it) => it.user === "reader").reduce((sum, it) => sum + it.bytes, 0);
    const puts = bucket.requests.filter((it) => it.method === "PUT" || !it.name).length;
    t.diagnostic(`per increment: ${bytes / 300} bytes to the reader, and ${puts / 300} PUTs and LISTs`);
    assert.ok(bytes / 300 < 5000);
  });

  test("one stale read does not stop a replica", async (t) => {
    const bucket = await MemoryBucket.start(t);
    const db = await bucket.server("a");
    const stale = [{ ...bucket.objects.get("head"), status: 200 }];
    await db.gcounter("n").increment();
    bucket.intercept = async ({ name }) => (name === "head" ? stale.pop() : undefined);
    assert.equal(await db.gcounter("n").get(FRESH), 1);
    assert.equal(stale.length, 0);
  });
});

describe("doctor", { concurrency: true }, () => {
  test("reports a lost snapshot, which a running replica can replace", async (t) => {
    const bucket = await MemoryBucket.start(t);
    const db = await bucket.server("a");
    const url = await db.listen(0);
    const snapshot = () => fetch(`${url}/v1/snapshot`, { method: "POST" });
    await db.gcounter("n").increment();
    await snapshot();
    bucket.objects.delete([...bucket.objects.keys()].find((name) => name.startsWith("snapshot")));
    const { code, output } = await bucket.doctor();
    assert.equal(code, 1);
    assert.match(output, /has been deleted.*POST \/v1\/snapshot/);
    await snapshot();
    assert.equal((await bucket.doctor()).code, 0);
  });

  test("reports a wrong cluster key", async (t) => {
    const bucket = await MemoryBucket.start(t);
    const [right, wrong] = [makeKey(), makeKey()];
    await (await bucket.server("a", { clusterKeys: right })).gcounter("n").increment();
    assert.equal((await bucket.doctor("--cluster-keys", wrong)).code, 1);
    assert.equal((await bucket.doctor("--cluster-keys", right)).code, 0);
  });

  test("accepts a rate limit, and reports a store on which no write can commit", async (t) => {
    const bucket = await MemoryBucket.start(t);
    bucket.writeIntervalMs = 1000;
    assert.equal((await bucket.doctor()).code, 0);
    bucket.intercept = async ({ headers }) => void (headers["if-match"] &&= "other");
    assert.match((await bucket.doctor()).output, /no write can commit/);
  });
});
