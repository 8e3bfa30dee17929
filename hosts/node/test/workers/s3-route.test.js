import assert from "node:assert/strict";
import { createHash, randomBytes, randomUUID } from "node:crypto";
import { once } from "node:events";
import { request } from "node:http";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { AwsV4Signer } from "aws4fetch";
import { dayfly, eventually, serve, setting, start } from "../../../../clients/js/test/servers.js";
import { Dayfly } from "../../generated/client/src/index.js";
import { checkSignature } from "../../workers/signature.js";
import { fill, times } from "./fixtures.js";
import { command, deploy } from "./workerd.js";

const SECRET = randomUUID();
const vars = { DAYFLY_S3_SECRET: SECRET, REPLICA: true };

const joinSettings = (url) => ({
  broker: "s3://dayfly-log",
  cluster: "main",
  "bucket-endpoint": url,
  "bucket-access-key-id": "dayfly",
  "bucket-secret-access-key": SECRET,
});
const toFlags = (settings) => Object.entries(settings).flatMap(([name, value]) => [`--${name}`, value]);

function startLambda(t, settings) {
  const { broker, cluster, ...bucket } = settings;
  const env = { PATH: process.env.PATH, DAYFLY_BOOTSTRAP: join(setting("DAYFLY_TEST_LAMBDA"), "bootstrap") };
  const variable = ([name, value]) => ["--env", `DAYFLY_${name.toUpperCase().replaceAll("-", "_")}=${value}`];
  const args = [...toFlags({ broker, cluster, listen: "127.0.0.1:0" }), ...Object.entries(bucket).flatMap(variable)];
  const program = join(dirname(setting("DAYFLY")), "lambda-platform");
  return start(t, program, args, { env, ready: /is at (\S+);/, stop: "SIGINT" });
}

async function sign(url, { body, headers, ...options } = {}) {
  const hash = createHash("sha256")
    .update(body ?? "")
    .digest("hex");
  const keys = { accessKeyId: "dayfly", secretAccessKey: SECRET, service: "s3", region: "auto" };
  const message = { url, method: body ? "PUT" : "GET", body, headers: { "x-amz-content-sha256": hash, ...headers } };
  return new AwsV4Signer({ ...keys, ...message, ...options }).sign();
}

/** Uses a new connection, because workerd may close one after a request whose body it has not read. */
async function send({ url, ...init }) {
  const headers = new Headers(init.headers);
  headers.set("connection", "close");
  const response = await fetch(url, { ...init, headers });
  return `${response.status} ${/<Code>(\w+)/.exec(await response.text())?.[1] ?? ""}`.trim();
}

test("a Worker, a Lambda function and a node agree on one counter", async (t) => {
  const keys = `k1:${randomBytes(32).toString("hex")}`;
  const { edge } = await deploy(t, { vars: { ...vars, DAYFLY_CLUSTER_KEYS: keys } });
  const settings = { ...joinSettings(edge.url), "cluster-keys": keys };
  const servers = [await dayfly(t, ["node", ...toFlags(settings)]), await startLambda(t, settings)];
  const counters = servers.map(({ url }) => new Dayfly(url).gcounter("n"));
  const watched = edge.run("call", "gcounter", "n", "until", 150, { deadlineMs: 90_000 });
  await times(3, async (index) => {
    for (let count = 0; count < 50; count++) await (counters[index]?.increment() ?? edge.run("increment", "n"));
  });
  assert.equal(await watched, 150);
  for (const counter of counters) assert.equal(await counter.get({ fresh: true }), 150);
  await counters[0].increment();
  assert.equal(await edge.run("getWith", {}, "n"), 151, "the home is never stale");
  await eventually(async () => assert.equal(await edge.run("get", "n"), 151));

  const healthy = await command("doctor", ...toFlags(settings));
  assert.equal(healthy.code, 0, healthy.output);
  assert.match((await command("doctor", ...toFlags({ ...settings, cluster: "other" }))).output, /the cluster main/);
});

/** Delays each request by a round trip. Counts the round trips that overlap none, and notes the commits. */
async function distantLink(t, url) {
  const link = { roundTrips: 0, commits: [] };
  let inFlight = 0;
  link.url = await serve(t, async (near, response) => {
    if (inFlight++ === 0) link.roundTrips++;
    await sleep(40);
    const sentAt = performance.now();
    const far = request(url + near.url, { method: near.method, headers: near.headers }, async (reply) => {
      const isCommit = near.method === "PUT" && near.url.endsWith("/head");
      if (isCommit) link.commits.push({ sentAt, repliedAt: performance.now(), hasLost: reply.statusCode === 412 });
      await sleep(40);
      inFlight--;
      reply.pipe(response.writeHead(reply.statusCode, reply.headers));
    });
    near.pipe(far.on("error", () => response.destroy()));
  });
  return link;
}

test("beside a busy Worker, a distant node that has lost a commit wins the next one", async (t) => {
  const { edge } = await deploy(t, { vars: { DAYFLY_S3_SECRET: SECRET, BASE_PATH: "/db" } });
  const link = await distantLink(t, edge.url);
  const orders = new Dayfly((await dayfly(t, ["node", ...toFlags(joinSettings(`${link.url}/db`))])).url).gcounter(
    "orders",
  );
  await orders.increment();
  const visits = [];
  const visitors = setInterval(() => visits.push(edge.run("increment", "visits")), 10);
  const counts = [];
  try {
    for (const pauseMs of [0, 0, 0, 300, 1500, 0, 0, 3000, 100, 0]) {
      await sleep(pauseMs);
      link.roundTrips = 0;
      await orders.increment();
      counts.push(link.roundTrips);
    }
  } finally {
    clearInterval(visitors);
  }
  t.diagnostic(`round trips: ${counts}`);
  // A write that begins during a poll also counts the poll's round trips.
  assert.ok(counts.toSorted((a, b) => a - b)[counts.length / 2] <= 4);
  // A turn ends after a second, which a stalled machine can use up.
  const inTurn = link.commits.slice(1).filter(({ repliedAt }, index) => {
    const { hasLost, sentAt } = link.commits[index];
    return hasLost && repliedAt - sentAt < 950;
  });
  assert.deepEqual(new Set(inTurn.map(({ hasLost }) => hasLost)), new Set([false]));
  assert.equal(Math.max(...(await Promise.all(visits))), visits.length);
  assert.equal(await edge.run("get", "orders"), 1 + counts.length);
});

test("a writer that abandons its turn holds up the home only briefly", async (t) => {
  const { edge } = await deploy(t, { vars });
  await edge.run("increment", "n");
  const signed = await sign(`${edge.url}/dayfly-log/main/head`, { body: "old", headers: { "if-match": '"old"' } });
  const lost = await fetch(signed.url, signed);
  assert.deepEqual([lost.status, (await lost.text()).slice(0, 12)], [412, "dayfly-log-1"]);
  assert.equal(await edge.run("increment", "n"), 2);
});

test("a node with a larger store cannot overfill the home", async (t) => {
  const { edge } = await deploy(t, { vars: { DAYFLY_S3_SECRET: SECRET, DAYFLY_STORE_MIB: 1 } });
  const db = new Dayfly((await dayfly(t, ["node", ...toFlags(joinSettings(edge.url))])).url);
  const { count, error } = await fill((batch) => db.batch(batch), 20_000);
  assert.match(error.message, /the home is full.*store-mib 1 /);
  const { keys } = await edge.run("db", "keyPage", { limit: 1000 });
  assert.equal(keys.length, count);
  for (const { type, key } of keys.slice(0, 30)) await edge.run("call", type, key, "delete");
  assert.equal(await eventually(() => db.gcounter("n").increment()), 1);
});

test("the route accepts only signed, recent and complete requests", async (t) => {
  const { edge } = await deploy(t, { vars });
  const [url, body] = [`${edge.url}/dayfly-log/main/object`, randomBytes(3e6)];
  assert.equal(await send(await sign(url, { body })), "200");
  const put = async (options) => send(await sign(url, { body: "new", ...options }));
  const inMinutes = (minutes) => new Date(Date.now() + minutes * 60_000).toISOString().replace(/[:-]|\.\d+/g, "");

  for (const method of ["GET", "PUT", "DELETE"]) assert.equal(await send({ url, method }), "403 AccessDenied");
  assert.equal(await put({ secretAccessKey: randomUUID() }), "403 SignatureDoesNotMatch");
  assert.equal(await put({ accessKeyId: "other" }), "403 InvalidAccessKeyId");
  for (const minutes of [-20, 20])
    assert.equal(await put({ datetime: inMinutes(minutes) }), "403 RequestTimeTooSkewed");
  assert.equal(await send({ ...(await sign(url)), method: "DELETE" }), "403 SignatureDoesNotMatch");
  assert.equal(await send({ ...(await sign(`${url}2`)), url }), "403 SignatureDoesNotMatch");
  assert.equal(await send({ ...(await sign(url, { body: "a" })), body: "b" }), "400 XAmzContentSHA256Mismatch");
  assert.equal(await put({ headers: { "x-amz-content-sha256": "UNSIGNED-PAYLOAD" } }), "400 XAmzContentSHA256Mismatch");
  assert.equal(await put({ headers: { "if-match": '"other"' } }), "412 PreconditionFailed");
  assert.equal(await put({ headers: { "if-none-match": "*" } }), "412 PreconditionFailed");

  const headers = { ...Object.fromEntries((await sign(url, { body })).headers), "content-length": 50e6 };
  const upload = request(url, { method: "PUT", headers }).on("error", () => {});
  upload.write("the start");
  assert.equal((await once(upload, "response"))[0].statusCode, 413);
  upload.destroy();
  assert.ok(body.equals(Buffer.from(await (await fetch(url, await sign(url))).arrayBuffer())));
});

test("no change to one character of a signed header passes or throws", async () => {
  const { url, method, headers } = await sign("https://worker.example/dayfly-log/main/head", { body: "x" });
  assert.equal(await checkSignature(new Request(url, { method, headers }), SECRET), undefined);
  for (const [name, value] of headers) {
    for (let at = 0; at < value.length; at++) {
      for (const other of [..."0f;,/=<é", ""].filter((it) => it !== value[at] && value[at] !== " ")) {
        const changed = { ...Object.fromEntries(headers), [name]: value.slice(0, at) + other + value.slice(at + 1) };
        const rejection = await checkSignature(new Request(url, { method, headers: changed }), SECRET);
        assert.equal(rejection?.status, 403, changed[name]);
      }
    }
  }
});
