// A bucket in `data`, beside a broker that keeps no log.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { describe, test } from "node:test";
import { Dayfly as Client } from "../../../clients/js/src/index.js";
import { dayfly, eventually } from "../../../clients/js/test/servers.js";
import { newCluster } from "./databases.js";
import { DENIED, MemoryBucket, SLOW_DOWN } from "./memory-bucket.js";

const DATA = "s3://bucket/app";
const isPut = ({ method }) => method === "PUT";

async function newStore(t) {
  const { broker, cluster } = newCluster();
  const bucket = await MemoryBucket.start(t, cluster);
  bucket.keysPerPage = 3;
  const options = { ...bucket.settings("app"), broker, brokerLog: false, data: DATA };
  const server = async (more = {}) => {
    const db = await bucket.server("app", { ...options, ...more });
    await db.ready();
    return db;
  };
  return { bucket, options, server };
}

/** Runs `statements` with a database `db`, in a process that is killed right afterwards. */
async function runAndDie(options, statements) {
  const program = `
    const db = await (await import("dayfly-embedded")).connect(${JSON.stringify({ env: {}, ...options })});
    await db.ready();
    ${statements};
    process.kill(process.pid, "SIGKILL");`;
  const child = spawn(process.execPath, ["--input-type=module", "-e", program], {
    cwd: import.meta.dirname,
    stdio: "inherit",
  });
  assert.deepEqual(await once(child, "exit"), [null, "SIGKILL"]);
}

async function startNode(t, { broker, cluster, bucketEndpoint }) {
  const bucket = ["--data", DATA, "--bucket-endpoint", bucketEndpoint, "--bucket-access-key-id", "node"];
  const secret = ["--bucket-secret-access-key", "made-up"];
  const node = await dayfly(t, [
    "node",
    "--broker",
    broker,
    "--cluster",
    cluster,
    "--broker-log=false",
    ...bucket,
    ...secret,
  ]);
  return { ...node, client: new Client(node.url) };
}

describe("a bucket in data", { concurrency: 3 }, () => {
  test("acknowledged writes outlive a kill of the only process", async (t) => {
    const { options, server } = await newStore(t);
    await runAndDie(options, `for (let n = 0; n < 50; n++) await db.gcounter("n").increment(1)`);
    await runAndDie(options, `await db.orset("s").add(["a", "b"]); await db.orset("s").remove(["a"])`);
    const db = await server();
    assert.deepEqual([await db.gcounter("n").get(), await db.orset("s").get()], [50, ["b"]]);
  });

  test("the binary and the package open each other's objects", async (t) => {
    const { options, server } = await newStore(t);
    await runAndDie(options, `await db.gcounter("n").increment(1)`);
    const node = await startNode(t, options);
    assert.equal(await node.client.gcounter("n").increment(10), 11);
    await node.kill();
    assert.equal(await (await server()).gcounter("n").get(), 11);
  });

  test("a function stores its write before the invocation ends", async (t) => {
    const { bucket, options, server } = await newStore(t);
    const invoke = await bucket.function("function", options);
    await invoke(30_000, (db) => db.lwwregister("k").set("a value to find"));
    assert.ok([...bucket.objects.values()].some(({ body }) => body.includes("a value to find")));
    assert.equal(await (await server()).lwwregister("k").get(), "a value to find");
  });

  test("a write is not acknowledged while the bucket fails, and is stored afterwards", async (t) => {
    const { bucket, server } = await newStore(t);
    const db = await server();
    bucket.intercept = (request) => (isPut(request) ? DENIED : undefined);
    await assert.rejects(db.lwwregister("first").set(1, { deadlineMs: 2000 }), {
      code: "unconfirmed",
      message: /AccessDenied/,
    });
    bucket.intercept = () => undefined;
    await eventually(() => db.lwwregister("second").set(2));
    await db.close();
    const next = await server();
    assert.deepEqual([await next.lwwregister("first").get(), await next.lwwregister("second").get()], [1, 2]);
  });

  test("a throttled request is repeated", async (t) => {
    const { bucket, server } = await newStore(t);
    bucket.intercept = () => (bucket.requests.length % 3 === 0 ? undefined : SLOW_DOWN);
    const db = await server();
    assert.equal(await db.gcounter("n").increment(1), 1);
    await db.close();
    assert.equal(await (await server()).gcounter("n").get(), 1);
  });

  test("a bucket that cannot be read fails the start", async (t) => {
    const { bucket, server } = await newStore(t);
    bucket.intercept = () => DENIED;
    await assert.rejects(server(), /s3:\/\/bucket\/app.* cannot be listed.*AccessDenied/);
  });

  test("a damaged object without another source fails the start, and is kept", async (t) => {
    const { bucket, options, server } = await newStore(t);
    await runAndDie(options, `await db.lwwregister("price").set("costs 100")`);
    const [name, { body }] = [...bucket.objects].find(([, object]) => object.body.includes("costs 100"));
    body[body.indexOf("100")] ^= 8;
    await assert.rejects(server(), (error) => error.message.includes(name));
    assert.ok(bucket.objects.has(name));
  });

  test("two writers keep the bucket small, and lose nothing", async (t) => {
    const { bucket, server } = await newStore(t);
    const writers = [await server(), await server()];
    const text = (round) => `${round}`.padEnd(40_000, "x");
    const write = async (db, key) => {
      for (let round = 1; round <= 150; round++) await db.lwwregister(`k${key}`).set(text(round));
      await db.close();
    };
    await Promise.all(writers.map(write));
    const bytes = [...bucket.objects.values()].reduce((sum, { body }) => sum + body.length, 0);
    assert.ok(bytes < 2_000_000, `${bytes} bytes in ${bucket.objects.size} objects`);
    const db = await server();
    for (const key of ["k0", "k1"]) assert.ok((await db.lwwregister(key).get()) === text(150), key);
  });
});
