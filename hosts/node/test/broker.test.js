// The embedded replica on a real RabbitMQ, through amqplib and through a plain socket.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import net from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import tls from "node:tls";
import { promisify } from "node:util";
import amqp from "amqplib";
import { Dayfly as Client } from "../../../clients/js/src/index.js";
import { link } from "../../../clients/js/test/link.js";
import { clusterName, dayfly, eventually, serve, setting, TEST_TIMEOUT_MS } from "../../../clients/js/test/servers.js";
import { BrokerAdapter } from "../src/broker.js";
import { connect, Dayfly, INTERNALS } from "../src/database.js";
import { SocketAdapter } from "./socket-adapter.js";

const BROKER = setting("DAYFLY_TEST_BROKER");
const TIMEOUTS = { deadlineMs: TEST_TIMEOUT_MS, timeoutMs: TEST_TIMEOUT_MS, lossTimeoutMs: Infinity };
const run = promisify(execFile);

/**
 * Creates a cluster whose replicas and shared queues are removed after the test.
 * @param {import("node:test").TestContext} t
 */
async function newCluster(t, internals = {}) {
  const cluster = clusterName();
  const operator = await amqp.connect(BROKER, { noDelay: true });
  const replicas = [];
  const queue = (name) => `dayfly.${cluster}.${name}`;
  const channel = async () => (await operator.createChannel()).on("error", () => {});
  const call = async (method, name, ...args) => {
    const opened = await channel();
    const reply = await opened[method](queue(name), ...args);
    await opened.close();
    return reply;
  };
  t.after(async () => {
    await Promise.allSettled(replicas.map((db) => db.close()));
    for (const name of ["anyone", "combiner", "log"]) await call("deleteQueue", name);
    await call("deleteExchange", "everyone");
    await operator.close();
  });
  async function start(options = {}) {
    const defaults = { env: {}, broker: BROKER, cluster, log: () => {}, [INTERNALS]: internals };
    const db = await connect({ ...defaults, ...TIMEOUTS, ...options });
    replicas.push(db);
    return db;
  }
  return { cluster, start, call, channel, queue };
}

const brokerWith = (parts) => Object.assign(new URL(BROKER), parts).href;
const reaches = (db, count) => eventually(async () => assert.equal(await db.gcounter("n").get(), count));

for (const [transport, Adapter] of Object.entries({ library: BrokerAdapter, socket: SocketAdapter })) {
  describe(`over a ${transport}`, { concurrency: 3 }, () => {
    const check = (name, body) => test(name, async (t) => body(await newCluster(t, { transport, Adapter }), t));

    check("more writes than the prefetch count arrive, and leaving deletes the inbox", async ({ start, call }) => {
      const [a, b] = [await start({ name: "a" }), await start()];
      for (let count = 0; count < 400; count++) await a.gcounter("n").increment(1);
      await reaches(b, 400);
      await a.close();
      await assert.rejects(call("checkQueue", "node.a"), { code: 404 });
    });

    check("closing each replica as soon as its successor has connected loses nothing", async ({ start }) => {
      let db = await start();
      const value = "x".repeat(30_000);
      for (let key = 0; key < 100; key++) await db.lwwregister(`k${key}`).set(value, { minimal: true });
      for (let deployment = 0; deployment < 3; deployment++) {
        const next = await start();
        await db.close();
        db = next;
      }
      await db.ready();
      assert.equal((await db.status()).keys, 100);
    });

    check("reads continue during an outage, and writes arrive once after it", async ({ start }, t) => {
      const proxy = await link(t, BROKER);
      const [a, b] = [await start({ broker: proxy.url }), await start()];
      await a.gcounter("n").increment(1);
      await reaches(b, 1);
      proxy.stall();
      let isConfirmed = false;
      const write = a
        .gcounter("n")
        .increment(10)
        .then(() => (isConfirmed = true));
      // A read of the key itself would wait for this client's write, but a listing does not.
      const listed = async () => (await a.page({ prefix: "n" })).values[0].value;
      await eventually(async () => assert.equal(await listed(), 11));
      proxy.cut();
      await b.gcounter("n").increment(100);
      assert.deepEqual([await listed(), isConfirmed], [11, false]);
      proxy.restore();
      await write;
      await Promise.all([reaches(a, 111), reaches(b, 111)]);
      await a.close();
    });

    check("a replica joins queues of another type", async ({ start, call }) => {
      const a = await start({ name: "a", queueType: "quorum" });
      await a.gcounter("n").increment(1);
      const limits = { "x-max-length-bytes": 4 << 20, "x-overflow": "reject-publish", "x-queue-type": "classic" };
      await assert.rejects(call("assertQueue", "anyone", { arguments: limits }), /x-queue-type|x-delivery-limit/);
      const b = await start({ queueType: "classic" });
      await b.gcounter("n").increment(1);
      await Promise.all([reaches(a, 2), reaches(b, 2)]);
    });

    check("the database is recovered from the broker log", async ({ start }) => {
      const a = await start({ brokerLog: true });
      for (let count = 0; count < 400; count++) await a.gcounter("n").increment(1);
      await a.close();
      assert.equal(await (await start({ brokerLog: true })).gcounter("n").get(), 400);
      await assert.rejects(start({ brokerLog: true, brokerLogMib: 777 }), /already exists with a different size/);
    });

    check("a replica with stored state starts without the broker", async ({ start }, t) => {
      const [proxy, data] = [await link(t, BROKER), mkdtempSync(join(tmpdir(), "dayfly-outage-"))];
      const earlier = await start({ broker: proxy.url, data });
      await earlier.gcounter("n").increment(3);
      await earlier.close();
      proxy.cut();
      const db = await start({ broker: proxy.url, data });
      assert.equal(await db.gcounter("n").get(), 3);
      assert.equal((await db.limiter("api", { limit: 5, windowMs: 60_000 }).hit("anna")).remaining, 4);
      proxy.restore();
      assert.equal(await db.gcounter("n").increment(1), 4);
      await db.close();
      rmSync(data, { recursive: true });
    });

    check("a deleted inbox and log are restored", async ({ start, call, channel, queue }) => {
      const a = await start({ name: "a", brokerLog: true });
      await a.lwwregister("r").set("kept in the log");
      for (const name of ["log", "node.a"]) await call("deleteQueue", name);
      await eventually(async () => assert.equal((await call("checkQueue", "node.a")).consumerCount, 1));
      const [reader, logged] = [await channel(), []];
      await reader.prefetch(1000);
      const fromStart = { arguments: { "x-stream-offset": "first" } };
      await reader.consume(queue("log"), (message) => logged.push(message.content), fromStart);
      await eventually(() => assert.ok(Buffer.concat(logged).includes("kept in the log")));
      await reader.close();
    });

    check("a newer replica with the same name takes over the inbox", async ({ start, call }) => {
      const [older, peer] = [await start({ name: "a" }), await start()];
      await older.gcounter("n").increment(1);
      await reaches(peer, 1);
      const newer = await start({ name: "a" });
      assert.match((await older.closed).message, /took over|taken over/);
      await newer.gcounter("n").increment(1);
      await Promise.all([reaches(newer, 2), reaches(peer, 2)]);
      await eventually(async () => assert.equal((await call("checkQueue", "node.a")).consumerCount, 1));
    });

    check("replicas with one name and one start time lose no acknowledged write", async ({ start }, t) => {
      const [peer, now] = [await start(), Date.now()];
      const clock = t.mock.method(Date, "now", () => now);
      const starting = Promise.allSettled([start({ name: "twin" }), start({ name: "twin" })]);
      await sleep(1000);
      clock.mock.restore();
      const twins = (await starting).flatMap(({ value }) => value ?? []);
      const counts = { acknowledged: 0, inDoubt: 0 };
      for (const db of [...twins, ...twins, ...twins]) {
        const { outcome } = await db
          .gcounter("n")
          .increment(1)
          .catch((error) => error);
        counts.acknowledged += Number(outcome === undefined);
        counts.inDoubt += Number(outcome === "unknown");
      }
      const value = await peer.gcounter("n").get({ fresh: true });
      assert.ok(counts.acknowledged >= 3 && value >= counts.acknowledged, `${value}, ${JSON.stringify(counts)}`);
      assert.ok(value <= counts.acknowledged + counts.inDoubt);
    });

    check("a forwarded message causes a warning", async ({ start, channel, queue }) => {
      const messages = [];
      await start({ log: (_, message) => messages.push(message) });
      (await channel()).publish(queue("everyone"), "", Buffer.from("x"), { headers: { "x-shovelled": [] } });
      await eventually(() => assert.match(messages.join(), /federation or a shovel/));
    });

    for (const queueType of ["classic", "quorum"]) {
      check(`a suspended replica reuses its connection or replaces it (${queueType})`, async ({ start, call }, t) => {
        let connections = 0;
        class CountingAdapter extends Adapter {
          perform(command) {
            if (command.tag === "connect") connections++;
            super.perform(command);
          }
        }
        const [proxy, peer] = [await link(t, BROKER), await start({ queueType })];
        await peer.ready();
        const db = await start({
          queueType,
          broker: proxy.url,
          env: { AWS_LAMBDA_RUNTIME_API: "127.0.0.1:0" },
          [INTERNALS]: { transport, Adapter: CountingAdapter },
        });
        const inbox = `node.${(await db.status()).name}`;
        let count = 0;
        async function invoke() {
          await eventually(async () => assert.equal((await call("checkQueue", inbox)).consumerCount, 0));
          await peer.gcounter("n").increment(1);
          assert.equal(await db.lambda(() => db.gcounter("n").increment(1))(), (count += 2));
        }
        for (let round = 0; round < 10; round++) await invoke();
        assert.equal(connections, 1);
        proxy.cut();
        proxy.restore();
        await invoke();
        proxy.stall();
        await invoke();
        assert.equal(connections, 3);
        await reaches(peer, count);
        await db.close();
      });
    }

    check("a wrong URL is explained without its password", async ({ start }, t) => {
      const web = new URL(await serve(t, () => {}));
      for (const [parts, expected] of [
        [{ password: "s3cret" }, /rejected the password for user/],
        [{ pathname: "/no%25such" }, /access to vhost no%such/],
        [{ password: "s3cret", host: web.host }, /does not speak AMQP/],
        [{ password: "s3cret", search: "?x=1" }, /not a valid broker URL/],
      ]) {
        await assert.rejects(start({ broker: brokerWith(parts) }), (error) => {
          assert.match(error.message, expected);
          return !error.stack.includes("s3cret");
        });
      }
    });
  });
}

test("a start during an outage is logged and retried", async (t) => {
  const [{ cluster }, proxy, logged] = [await newCluster(t), await link(t, BROKER), []];
  proxy.cut();
  const db = new Dayfly({ env: {}, broker: proxy.url, cluster, log: (_, text) => logged.push(text), ...TIMEOUTS });
  await assert.rejects(db.gcounter("n").get({ deadlineMs: 500 }));
  await eventually(() => assert.match(logged.join(), /127\.0\.0\.1/));
  proxy.restore();
  assert.equal(await db.gcounter("n").increment(1), 1);
  await db.close();
});

test("sealed frames are exchanged with a node", async (t) => {
  const { cluster, start, channel, queue } = await newCluster(t);
  const clusterKeys = (await run(setting("DAYFLY"), ["token", "key", "cluster"])).stdout.trim();
  const node = await dayfly(t, ["node", "--broker", BROKER, "--cluster", cluster, "--cluster-keys", clusterKeys]);
  const remote = new Client(node.url, TIMEOUTS);
  await remote.gcounter("n").increment(1);
  const tap = await channel();
  const { queue: copies } = await tap.assertQueue("", { exclusive: true, durable: false });
  await tap.bindQueue(copies, queue("everyone"), "");
  const db = await start({ clusterKeys });
  await reaches(db, 1);
  await db.lwwregister("r").set("confidential");
  await eventually(async () => assert.equal(await remote.lwwregister("r").get(), "confidential"));
  const frames = [];
  for (let message; (message = await tap.get(copies));) frames.push(message.content);
  assert.ok(frames.length > 0 && !Buffer.concat(frames).includes("confidential"));
  await node.end("SIGTERM");
});

test("TLS needs a trusted certificate", async (t) => {
  const { start } = await newCluster(t);
  const directory = mkdtempSync(join(tmpdir(), "dayfly-tls-"));
  t.after(() => rmSync(directory, { recursive: true }));
  const [keyFile, caFile] = [join(directory, "key.pem"), join(directory, "ca.pem")];
  const request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1";
  await run("openssl", [...request.split(" "), "-keyout", keyFile, "-out", caFile]);
  const { hostname, port } = new URL(BROKER);
  const proxy = tls.createServer({ key: readFileSync(keyFile), cert: readFileSync(caFile) }, (socket) => {
    const upstream = net.connect(Number(port), hostname).on("error", () => socket.destroy());
    socket.on("error", () => upstream.destroy());
    socket.pipe(upstream).pipe(socket);
  });
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  t.after(() => proxy.close());
  const broker = brokerWith({ protocol: "amqps", host: `127.0.0.1:${proxy.address().port}` });
  assert.equal(await (await start({ broker, caFile })).gcounter("n").increment(1), 1);
  await assert.rejects(start({ broker }), /cannot establish TLS.*self.signed.*ca-file/);
  await assert.rejects(start({ broker: broker.replace("127.0.0.1", "localhost"), caFile }), /cannot establish TLS/);
  await assert.rejects(start({ broker, caFile: keyFile }), /cannot read a PEM certificate from .*key\.pem/);
  await assert.rejects(start({ broker: brokerWith({ protocol: "amqps" }) }), /cannot establish TLS/);
});

test("heartbeats detect a silent connection", async (t) => {
  const { start } = await newCluster(t);
  const proxy = await link(t, BROKER);
  const db = await start({ broker: `${proxy.url}?heartbeat=2` });
  await db.ready();
  proxy.stall();
  assert.equal(await db.gcounter("n").increment(1), 1);
});

test("the process exits after close although the broker is silent", async (t) => {
  const { cluster } = await newCluster(t);
  const proxy = await link(t, BROKER);
  const program = `
    import { connect } from ${JSON.stringify(new URL("../src/index.js", import.meta.url))};
    const db = await connect(${JSON.stringify({ env: {}, broker: proxy.url, cluster })});
    console.log("connected");
    for await (const _ of process.stdin);
    await db.close({ timeoutMs: 100 });
    await new Promise((resolve) => setTimeout(() => setImmediate(resolve)));
    console.log(process.getActiveResourcesInfo().filter((kind) => /TCP|Timeout/.test(kind)));`;
  const exited = run(process.execPath, ["--input-type=module", "-e", program], { timeout: TEST_TIMEOUT_MS });
  await Promise.race([once(exited.child.stdout, "data"), exited]);
  proxy.stall();
  exited.child.stdin.end();
  assert.equal((await exited).stdout, "connected\n[]\n");
});
