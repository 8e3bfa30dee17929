import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { writeFileSync } from "node:fs";
import { test } from "node:test";
import { promisify } from "node:util";
import { connect, Dayfly } from "dayfly-embedded";
import { serve, TEST_TIMEOUT_MS } from "../../../clients/js/test/servers.js";
import { newCluster, open, scratchDirectory } from "./databases.js";

/** Runs a script, which must exit by itself, and returns its output. */
async function run(/** @type {string} */ script) {
  const source = `import { connect } from "${import.meta.resolve("dayfly-embedded")}"; ${script}`;
  const options = { timeout: TEST_TIMEOUT_MS };
  return (await promisify(execFile)(process.execPath, ["--input-type=module", "-e", source], options)).stdout.trim();
}

/** Makes the clock import throw during a read, which aborts the WebAssembly call as a trap does. */
async function readWithTrap(t, /** @type {Dayfly} */ db) {
  const { now } = Date;
  const clock = t.mock.method(Date, "now", () => {
    if (!new Error().stack.includes("wasm")) return now();
    clock.mock.restore();
    throw new WebAssembly.RuntimeError("unreachable");
  });
  return db.gcounter("n").get();
}

test("close flushes writes, ends watches and servers, and lets the process exit", async (t) => {
  const cluster = newCluster();
  const peer = await open(t, cluster);
  await peer.ready();
  const output = await run(`const db = await connect(${JSON.stringify(cluster)});
    await fetch(await db.listen(0) + "/v1/data/gcounter/n", { headers: { accept: "text/event-stream" } });
    const watch = db.ewflag("f").watch();
    await watch.next();
    const pending = [watch.next().then((it) => it.done), db.ewflag("f").until(true).catch((it) => it.code)];
    pending.push(db.gcounter("n").increment());
    await Promise.all([db.close(), db.close()]);
    pending.push(db.gcounter("n").get().catch((it) => it.code), db.gset("s").add([1]).catch((it) => it.outcome));
    console.log((await Promise.all(pending)).join());`);
  assert.equal(output, "true,closed,1,closed,refused");
  assert.equal(await peer.gcounter("n").until(1), 1);
});

test("an in-memory database keeps the process alive only while a call waits", async () => {
  const output = await run(`const db = await connect({ data: ":memory:" });
    setTimeout(() => db.gcounter("n").increment(), 200).unref();
    console.log(await db.gcounter("n").until(1));`);
  assert.equal(output, "1");
});

test("a database can be used or closed before it has started", async () => {
  for (const options of [{ data: ":memory:" }, newCluster()]) {
    await new Dayfly({ ...options, logLevel: "off" }).close();
    const db = new Dayfly({ ...options, logLevel: "off" });
    assert.equal(await db.gcounter("n").increment(), 1);
    await db.close();
    assert.equal(await db.closed, undefined);
  }
});

test("a failed start names its cause and lets the process exit", async (t) => {
  const broker = (await serve(t, () => {})).replace("http://", "amqp://user:secret@");
  const output = await run(
    `await connect({ broker: "${broker}", deadlineMs: 3000 }).catch((it) => console.log(it.message))`,
  );
  assert.match(output, /127\.0\.0\.1/);
  assert.doesNotMatch(output, /secret/);
  const data = `${scratchDirectory()}/file`;
  writeFileSync(data, "");
  await assert.rejects(connect({ data, logLevel: "off" }), { code: "closed", message: /EEXIST/ });
});

test("a data directory keeps the state", async (t) => {
  const data = `${scratchDirectory()}/new`;
  for (const count of [1, 2, 3]) {
    const db = await open(t, { data });
    assert.equal(await db.gcounter("n").increment(), count);
    if (count === 2) assert.equal((await db.save()).length, 1);
    await db.close();
  }
});

test("a trap stops an in-memory database, and no other instance", async (t) => {
  const other = await open(t);
  const messages = [];
  const db = await open(t, { log: (_, message) => messages.push(message) });
  const watch = db.gcounter("n").watch();
  await watch.next();
  await Promise.all([other.gcounter("n").increment(), db.ready()]);
  await new Promise(setImmediate);
  await assert.rejects(readWithTrap(t, db), { code: "closed", message: /crashed.*unreachable/ });
  await assert.rejects(watch.next(), { code: "closed" });
  assert.match((await db.closed).message, /crashed/);
  assert.match(messages.join(), /stopped permanently.*crashed/);
  assert.equal(await other.gcounter("n").increment(), 2);
});

test("after a trap, a replica that can reload its data is restarted", async (t) => {
  for (const options of [
    { data: scratchDirectory(), confirm: "stored" },
    { ...newCluster(), brokerLogMib: 16 },
  ]) {
    const messages = [];
    const db = await open(t, { ...options, log: (_, message) => messages.push(message) });
    await db.gcounter("n").increment();
    const reached = db.gcounter("n").until(2);
    assert.equal(await readWithTrap(t, db), 1);
    assert.match(messages.join(), /crashed.*restarting/);
    await db.gcounter("n").increment();
    assert.equal(await reached, 2);
    await db.close();
  }
});
