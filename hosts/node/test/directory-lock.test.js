import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { readdirSync, writeFileSync } from "node:fs";
import { Server } from "node:net";
import { createInterface } from "node:readline";
import { test } from "node:test";
import { setImmediate, setTimeout as sleep } from "node:timers/promises";
import { connect } from "dayfly-embedded";
import { DirectoryStore } from "../src/operations.js";
import { newCluster, open, scratchDirectory } from "./databases.js";

const inUse = (pid = process.pid) => ({ message: new RegExp(`in use by process ${pid};.*use a broker`) });
/** Gives up on the directory sooner than by default. */
const IMPATIENT = { env: {}, logLevel: "off", deadlineMs: 5000 };
const sockets = (/** @type {string} */ data) => readdirSync(data).filter((name) => name.startsWith("."));

/** Runs a module that has imported `connect`, and returns the process and its first line. */
async function start(/** @type {import("node:test").TestContext} */ t, /** @type {string} */ source) {
  const file = `${scratchDirectory()}/main.mjs`;
  writeFileSync(file, `import { connect } from "${import.meta.resolve("dayfly-embedded")}";\n${source}`);
  const child = spawn(process.execPath, [file], { stdio: ["ignore", "pipe", "inherit"] });
  t.after(() => child.kill("SIGKILL"));
  const [line] = await once(createInterface({ input: child.stdout }), "line");
  return { child, line };
}

test("a directory is locked until its replica is closed", async (t) => {
  for (const data of [scratchDirectory(), `${scratchDirectory()}/${"é".repeat(100)}`]) {
    const first = await open(t, { data });
    await first.gcounter("n").increment();
    await assert.rejects(connect({ data, ...IMPATIENT }), inUse());
    await first.close();
    assert.deepEqual(sockets(data), []);
    assert.equal(await (await open(t, { data })).gcounter("n").get(), 1);
  }
});

test("a new replica waits for its predecessor's directory", async (t) => {
  const [data, { promise: isWaiting, resolve }] = [scratchDirectory(), Promise.withResolvers()];
  const first = await open(t, { data });
  const second = open(t, { data, logLevel: "warn", log: (_, message) => resolve(message) });
  assert.match(await Promise.race([isWaiting, second]), /^waiting, because .* is in use/);
  await first.gcounter("n").increment();
  await first.close();
  assert.equal(await (await second).gcounter("n").get(), 1);
});

test("a helper process of Next.js does not wait for the server's directory", async (t) => {
  const data = scratchDirectory();
  await open(t, { data });
  const { line } = await start(
    t,
    `import { connectShared } from "${import.meta.resolve("dayfly-embedded")}";
    process.env.IS_NEXT_WORKER = "true";
    console.log(await connectShared(${JSON.stringify({ data, ...IMPATIENT })}).then(() => "loaded", String));`,
  );
  assert.equal(line, "loaded");
});

test("of replicas that start together, exactly one gets the directory", async (t) => {
  const data = scratchDirectory();
  const results = await Promise.allSettled([1, 2, 3, 4].map(() => open(t, { data })));
  assert.deepEqual(results.map((it) => it.status).toSorted(), ["fulfilled", "rejected", "rejected", "rejected"]);
  for (const { reason } of results.filter((it) => it.reason)) {
    assert.equal(reason.code, "closed");
    assert.match(reason.message, inUse().message);
  }
});

test("a frozen process keeps the lock, and a killed one does not", async (t) => {
  const data = scratchDirectory();
  const { child } = await start(t, `await connect(${JSON.stringify({ data, env: {} })}); console.log("open");`);
  child.kill("SIGSTOP");
  await assert.rejects(connect({ data, ...IMPATIENT }), inUse(child.pid));
  child.kill("SIGKILL");
  await once(child, "exit");
  await (await open(t, { data })).close();
  assert.deepEqual(sockets(data), []);
});

test("a cluster worker can be replaced", async (t) => {
  const { line } = await start(
    t,
    `import cluster from "node:cluster";
    import { once } from "node:events";
    if (cluster.isWorker) {
      const options = ${JSON.stringify({ data: scratchDirectory(), env: {}, logLevel: "off" })};
      process.send(await connect(options).then(() => "open", () => "refused"));
    } else {
      const results = [];
      const fork = async () => results.push(...(await once(cluster.fork(), "message")).slice(0, 1));
      const killAll = () => Promise.all(Object.values(cluster.workers).map((it) => (it.process.kill(9), once(it, "exit"))));
      for (const step of [fork, fork, killAll, fork, killAll]) await step();
      console.log(results.join());
    }`,
  );
  assert.equal(line, "open,refused,open");
});

test("replicas share a directory only if all of them have a broker", async (t) => {
  const options = { ...newCluster(), data: scratchDirectory() };
  const alone = { ...options, broker: undefined, env: {} };
  const workers = await Promise.all([open(t, options), open(t, options)]);
  await workers[0].gcounter("n").increment();
  assert.equal(await workers[1].gcounter("n").until(1), 1);
  await workers[0].close();
  await assert.rejects(connect({ ...alone, ...IMPATIENT }), inUse());
  await workers[1].close();
  await open(t, alone);
  await assert.rejects(connect({ ...options, ...IMPATIENT }), inUse());
});

test("a start that is abandoned leaves no lock", async (t) => {
  const data = scratchDirectory();
  await assert.rejects(connect({ data, env: {}, deadlineMs: 1 }), { code: "timeout" });
  await open(t, { data });
});

test("a start that has given up on a directory makes no further attempt", async (t) => {
  const data = scratchDirectory();
  await open(t, { data });
  await assert.rejects(connect({ data, ...IMPATIENT }), inUse());
  const attempts = t.mock.method(Server.prototype, "listen");
  await sleep(500);
  assert.equal(attempts.mock.callCount(), 0);
});

test("a store that is closed during an attempt leaves no socket", async (t) => {
  const data = scratchDirectory();
  await open(t, { data });
  const held = sockets(data);
  const store = new DirectoryStore(data, false, () => {});
  const listing = assert.rejects(store.list());
  while (sockets(data).length === held.length) await setImmediate();
  store.close();
  assert.deepEqual(sockets(data), held);
  await listing;
  assert.deepEqual(sockets(data), held);
});

function failToListen(t, code) {
  t.mock.method(Server.prototype, "listen", () => assert.fail(Object.assign(new Error(code), { code })));
}

test("a lock that fails for another reason prevents the start", async (t) => {
  failToListen(t, "EMFILE");
  await assert.rejects(open(t, { data: scratchDirectory() }), /EMFILE/);
});

test("a file system without sockets gets a warning", async (t) => {
  failToListen(t, "ENOTSUP");
  const messages = [];
  const db = await open(t, { data: scratchDirectory(), logLevel: "warn", log: (_, message) => messages.push(message) });
  assert.equal(await db.gcounter("n").increment(), 1);
  assert.match(messages.join(), /cannot lock .*ENOTSUP/);
});
