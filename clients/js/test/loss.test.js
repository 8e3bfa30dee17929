// A session reports lost writes once and carries on, but keeps waiting for delayed ones.

import assert from "node:assert/strict";
import { cp, mkdtemp, rename, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { test } from "node:test";
import { Dayfly } from "dayfly";
import { link } from "./link.js";
import { clusterName, dayfly, eventually, makeToken, TEST_TIMEOUT_MS, setting, TOKEN_KEYS, up } from "./servers.js";

/** The loss timeout is longer than the deadline, so only evidence can lead to a report. */
const BY_EVIDENCE = { timeoutMs: TEST_TIMEOUT_MS, deadlineMs: TEST_TIMEOUT_MS, lossTimeoutMs: 10 * TEST_TIMEOUT_MS };
/** The token of an unknown writer. Its id is from the far future, so it never expires. */
const LOST = `01${"ab".repeat(16)}01`;
const REPORT = { code: "session_lost", outcome: "refused" };

const first = async (values) => {
  for await (const value of values) return value;
};

for (const event of ["crash", "restore", "fresh start"]) {
  test(`a running client recovers from a ${event}`, async (t) => {
    const directory = await mkdtemp(`${tmpdir()}/dayfly-`);
    const [data, backup] = [`${directory}/data`, `${directory}/backup`];
    // Without periodic saves, only a graceful shutdown stores anything.
    const stored = ["--data", data, "--confirm", "broker", "--save-seconds", "0"];
    let server = await up(t, ...stored);
    const listen = ["--listen", new URL(server.url).host];
    const db = new Dayfly(server.url, BY_EVIDENCE);
    await db.lwwregister("greeting").set("hello");
    await server.end("SIGTERM");
    await cp(data, backup, { recursive: true });
    server = await up(t, ...stored, ...listen);
    assert.equal(await db.gcounter("visits").increment(), 1);
    await server.end(event === "restore" ? "SIGTERM" : "SIGKILL");
    if (event === "restore") await rm(data, { recursive: true }).then(() => rename(backup, data));
    const isFresh = event === "fresh start";
    await up(t, ...(isFresh ? [] : stored), ...listen);
    t.after(() => rm(directory, { recursive: true }));

    await assert.rejects(db.lwwregister("greeting").get(), REPORT);
    // The session still covers the write that survived.
    assert.equal(db.session.export() === "", isFresh);
    assert.equal(await db.lwwregister("greeting").get(), isFresh ? null : "hello");
    assert.deepEqual([await db.gcounter("visits").increment(), await db.gcounter("visits").get()], [1, 1]);
  });
}

test("a loss is reported once", { concurrency: true }, async (t) => {
  const { url } = await up(t);
  await new Dayfly(url, BY_EVIDENCE).gcounter("present").increment();
  const client = (options) => new Dayfly(url, { ...BY_EVIDENCE, session: LOST, ...options });
  const batch = [{ type: "gcounter", key: "batched", increment: 1 }];
  const kinds = [
    ["a read", (db) => db.gcounter("absent").get(), 0],
    ["a write", (db) => db.gcounter("written").increment(), 1],
    ["a batch", (db) => db.batch(batch).then(() => db.gcounter("batched").get()), 1],
    ["a listing", (db) => first(db.keys({ prefix: "absent" })), undefined],
    ["until", (db) => db.gcounter("present").until(1), 1],
    ["a watch", (db) => first(db.gcounter("absent").watch({ signal: AbortSignal.timeout(TEST_TIMEOUT_MS) })), 0],
  ];
  await Promise.all([
    ...kinds.map(([name, call, result]) =>
      t.test(`by ${name}`, async () => {
        const db = client();
        await assert.rejects(call(db), REPORT);
        assert.equal(await call(db), result);
      }),
    ),
    t.test("by one of many concurrent calls", async () => {
      const counter = client().gcounter("concurrent");
      const results = await Promise.allSettled(Array.from({ length: 20 }, () => counter.increment()));
      const codes = results.flatMap(({ reason }) => reason?.code ?? []);
      assert.deepEqual([codes, await counter.get()], [["session_lost"], 19]);
    }),
    t.test("by a write that stays in doubt", async () => {
      let requests = 0;
      const lossy = (...request) => (requests++ ? fetch(...request) : Promise.reject(new Error("reset")));
      await assert.rejects(client({ fetch: lossy }).gcounter("doubt").increment(), { ...REPORT, outcome: "unknown" });
    }),
  ]);
});

for (const count of [1, 2]) {
  test(`watches without a deadline survive an empty restart, which the next call reports (${count})`, async (t) => {
    const server = await up(t);
    const db = new Dayfly(server.url, BY_EVIDENCE);
    const counter = db.gcounter("n");
    await counter.increment(5);
    const watches = Array.from({ length: count }, () => counter.watch({ deadlineMs: Infinity }));
    t.after(() => watches.forEach((watch) => watch.return()));
    const next = async () => new Set(await Promise.all(watches.map(async (watch) => (await watch.next()).value)));
    assert.deepEqual(await next(), new Set([5]));
    const restart = () => server.kill().then(() => up(t, "--listen", new URL(server.url).host));
    assert.deepEqual((await Promise.all([next(), restart()]))[0], new Set([0]));
    await assert.rejects(counter.increment(), REPORT);
    assert.deepEqual([await counter.increment(), await next()], [1, new Set([1])]);
  });
}

test("a client without the admin right recovers", async (t) => {
  const server = await up(t, "--token-keys", TOKEN_KEYS);
  const token = makeToken("--may", "read,write");
  const db = new Dayfly(server.url, { ...BY_EVIDENCE, token });
  await db.gcounter("n").increment();
  const session = db.session.export();
  await server.kill();
  await up(t, "--token-keys", TOKEN_KEYS, "--listen", new URL(server.url).host);
  await assert.rejects(db.gcounter("n").get(), REPORT);
  assert.equal(await db.gcounter("n").get(), 0);

  // An imported session has no evidence. The timeout spans several calls.
  const other = new Dayfly(server.url, { token, session, deadlineMs: 1000, lossTimeoutMs: 3000 });
  await eventually(() => assert.rejects(other.gcounter("n").get(), REPORT));
  assert.equal(other.session.export(), "");
});

for (const fault of ["cut", "stall"]) {
  test(`a replica without the broker is no evidence of loss (${fault})`, async (t) => {
    const broker = setting("DAYFLY_TEST_BROKER");
    const proxy = await link(t, broker);
    const command = ["node", "--cluster", clusterName(), "--broker"];
    const writer = await dayfly(t, [...command, broker]);
    const isolated = await dayfly(t, [...command, proxy.url]);
    proxy[fault]();
    if (fault === "cut")
      await eventually(async () => assert.equal((await fetch(`${isolated.url}/readyz`)).status, 503));
    const db = new Dayfly(writer.url, BY_EVIDENCE);
    await db.gcounter("n").increment();
    const session = db.session.export();
    // A replica that knows that it is disconnected even stops the loss timeout.
    const lossTimeoutMs = fault === "cut" ? 100 : TEST_TIMEOUT_MS;
    const hasty = new Dayfly(isolated.url, { session, deadlineMs: 6000, lossTimeoutMs });
    await assert.rejects(hasty.gcounter("n").get(), { code: "not_yet" });
    assert.equal(hasty.session.export(), session);
    proxy.restore();
    assert.equal(await new Dayfly(isolated.url, { ...BY_EVIDENCE, session }).gcounter("n").get(), 1);
  });
}

for (let state of ["bootstrapping", "repairing"]) {
  test(`a ${state} replica is no evidence of loss`, async () => {
    const fetch = async (_, { headers: { "dayfly-after": after } }) => {
      const headers = { "dayfly-replica": "r", "dayfly-complete": String(state !== "bootstrapping") };
      const lacks = after === LOST || (after && state === "repairing");
      if (lacks) return Response.json({ error: { code: "not_yet", message: "" } }, { status: 503, headers });
      return Response.json({ members: [] }, { headers });
    };
    const db = new Dayfly("http://a.invalid", { fetch, session: LOST, lossTimeoutMs: 100 });
    await assert.rejects(db.count({}, { deadlineMs: 2000 }), { code: "not_yet" });
    assert.equal(db.session.export(), LOST);
    state = "up to date";
    await assert.rejects(db.count({}, { deadlineMs: TEST_TIMEOUT_MS }), REPORT);
  });
}
