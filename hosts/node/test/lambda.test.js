// Tests the handler wrapper in one process. tests/integration/lambda/short.rs adds real freezes.

import assert from "node:assert/strict";
import { test } from "node:test";
import { OpenFeature } from "@openfeature/server-sdk";
import { connect as connectBroker } from "amqplib";
import { DayflyProvider } from "dayfly-embedded/openfeature";
import { newCluster, open } from "./databases.js";

// The package only checks that this variable is set.
const env = { AWS_LAMBDA_RUNTIME_API: "unused" };

/** Starts an awake peer and a function's replica, with a check that the latter is suspended. */
async function openFunction(/** @type {import("node:test").TestContext} */ t, options = { env }) {
  const cluster = newCluster();
  const peer = await open(t, cluster);
  await peer.ready();
  const db = await open(t, { ...cluster, ...options });
  await db.ready();
  const inbox = `dayfly.${cluster.cluster}.node.${(await db.status()).name}`;
  const connection = await connectBroker(cluster.broker);
  t.after(() => connection.close());
  const channel = await connection.createChannel();
  const assertSuspended = async () => assert.equal((await channel.checkQueue(inbox)).consumerCount, 0);
  return { db, peer, assertSuspended };
}

test("a handler that throws still flushes its writes and suspends", async (t) => {
  const { db, peer, assertSuspended } = await openFunction(t);
  let written;
  const handler = db.lambda(() => {
    written = db.gcounter("n").increment(1);
    throw new Error("failed");
  });
  await assert.rejects(handler(), /failed/);
  await assertSuspended();
  assert.deepEqual([await written, await peer.gcounter("n").until(1)], [1, 1]);
});

test("overlapping calls without the wrapper end with a suspend", async (t) => {
  const { db, assertSuspended } = await openFunction(t);
  const counter = db.gcounter("n");
  const [reached] = await Promise.all([counter.until(3), counter.increment(1).then(() => counter.increment(2))]);
  assert.equal(reached, 3);
  await assertSuspended();
});

test("a watch pauses between invocations", async (t) => {
  const { db, peer, assertSuspended } = await openFunction(t);
  /** @type {AsyncIterator<unknown> | undefined} */
  let values;
  const handler = db.lambda(() => (values ??= db.gcounter("n").watch()[Symbol.asyncIterator]()).next());
  for (const count of [1, 2, 3]) {
    await peer.gcounter("n").increment(1);
    assert.equal((await handler()).value, count);
    await assertSuspended();
  }
});

test("outside Lambda, the wrapper only calls the handler", async (t) => {
  const db = await open(t);
  assert.equal(await db.lambda((/** @type {number} */ n) => db.gcounter("n").increment(n))(2), 2);
  await assert.rejects(db.lambda((_event, _context, _callback) => {})({}, {}, assert.fail), /must return a promise/);
});

test("the wrapper keeps the marks of a streaming handler", async (t) => {
  const { db, assertSuspended } = await openFunction(t);
  const streaming = Symbol.for("aws.lambda.runtime.handler.streaming");
  const handler = async (_event, stream, _context) => stream.push(await db.gcounter("n").increment(1));
  const [wrapped, stream] = [db.lambda(Object.assign(handler, { [streaming]: "response" })), []];
  await wrapped({}, stream, { getRemainingTimeInMillis: () => 60_000 });
  assert.deepEqual([wrapped[streaming], stream], ["response", [1]]);
  await assertSuspended();
});

test("the OpenFeature provider sees each change, and lets the replica suspend", async (t) => {
  const { db, peer, assertSuspended } = await openFunction(t);
  Object.assign(process.env, env);
  const provider = new DayflyProvider(db, { deadlineMs: 90_000 });
  delete process.env.AWS_LAMBDA_RUNTIME_API;
  await OpenFeature.setProviderAndWait(provider);
  t.after(() => OpenFeature.close());
  const evaluate = () => OpenFeature.getClient().getNumberValue("size", -1);
  for (const [size, handler] of [evaluate, evaluate, db.lambda(evaluate), db.lambda(evaluate)].entries()) {
    await peer.lwwregister("flags/size").set(size);
    assert.equal(await handler(), size);
    await assertSuspended();
  }
});

test("on another platform, the replica suspends before the response or under waitUntil", async (t) => {
  const { db, peer, assertSuspended } = await openFunction(t, { scheduling: "invocations", confirm: "local" });
  const handler = (n) => db.gcounter("n").increment(n);
  assert.equal(await db.invocation(handler)(1), 1);
  await assertSuspended();

  const events = [];
  const context = { pending: [] };
  const waitUntil = (suspended, _n, { pending }) => pending.push(suspended.then(() => events.push("suspended")));
  const wrapped = db.invocation(handler, { waitUntil });
  events.push(await wrapped(2, context));
  await Promise.all(context.pending);
  assert.deepEqual(events, [3, "suspended"]);
  await assertSuspended();

  await Promise.all([wrapped(1, context), assert.rejects(wrapped(-1, context)), wrapped(1, context)]);
  await Promise.all(context.pending);
  await assertSuspended();
  assert.equal(await peer.gcounter("n").until(5), 5);
});

test("the invocation wrapper rejects a replica that would stay connected by accident", async (t) => {
  const db = await open(t, newCluster());
  assert.throws(() => db.invocation(() => 1), /needs the option scheduling/);
  await assert.rejects(open(t, { scheduling: "lambda" }), /scheduling must be/);
  const server = await open(t, { ...newCluster(), scheduling: "continuous" });
  assert.equal(await server.invocation(() => 1, { waitUntil: assert.fail })(), 1);
  assert.throws(() => server.invocation(() => 1, { waitUntil: {} }), /waitUntil must be a function/);
});
