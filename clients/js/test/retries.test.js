// Retry behaviour that is specific to this client. retry-cases.test.js has the shared rules.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Dayfly } from "dayfly";

const ok = (headers) => Response.json({ value: 1 }, { headers });
const errorResponse = (status, code, headers) => Response.json({ error: { code, message: code } }, { status, headers });
const LOST = undefined;

function scripted(responses, options) {
  const sent = [];
  const fetch = async (_, { headers }) => responses[sent.push(headers) - 1] ?? Promise.reject(new Error("reset"));
  return { sent, counter: new Dayfly(["http://a.invalid", "http://b.invalid"], { fetch, ...options }).gcounter("n") };
}

test("a client id is used again only after a write that needed no retry", async () => {
  const { sent, counter } = scripted([ok(), LOST, ok(), ok(), ok(), ok()], { grouping: false });
  await counter.increment();
  await counter.increment();
  await Promise.all([counter.increment(), counter.increment()]);
  await counter.increment(1, { idempotencyKey: sent[1]["idempotency-key"] });
  const keys = sent.map((headers) => headers["idempotency-key"].split(":"));
  const ids = [...new Set(keys.map(([, id]) => id))];
  const attempts = keys.map(
    ([, id, number], at) => `${ids.indexOf(id)}:${number}${sent[at]["dayfly-retry"] ? "r" : ""}`,
  );
  assert.deepEqual(attempts, ["0:1", "0:2", "0:2r", "1:1", "2:1", "0:2r"]);
});

test("a bootstrapping replica is skipped", async () => {
  const responses = () => [errorResponse(404, "no_such_key", { "dayfly-complete": "false" }), ok()];
  assert.equal(await scripted(responses()).counter.get(), 1);
  assert.equal(await scripted(responses(), { acceptIncomplete: true }).counter.get(), 0);
});

test("a read reports the locked amount", async () => {
  const fetch = async () => Response.json({ value: 5, locked: 2 });
  assert.equal((await new Dayfly("http://a.invalid", { fetch }).bcounter("n").read()).locked, 2);
});

test("a token of a later version goes to the server to be joined", async () => {
  const { sent, counter } = scripted([ok({ "dayfly-context": "02ab" }), ok()], { headers: { "X-Mine": "1" } });
  await counter.increment();
  await counter.increment();
  assert.deepEqual([sent[1]["dayfly-after"], sent[1]["dayfly-context"], sent[1]["x-mine"]], ["02ab", "02ab", "1"]);
});

test("the deadline ends a call whose fetch or token never comes", async () => {
  const never = () => new Promise(() => {});
  const write = (options) => scripted([], { deadlineMs: 50, ...options }).counter.increment();
  await assert.rejects(write({ fetch: never }), {
    code: "timeout",
    outcome: "unknown",
    idempotencyKey: /^dayfly-seq:\w{16}:1$/,
  });
  await assert.rejects(write({ token: never }), { code: "no_token", outcome: "refused" });
});

test("a session without a loss timeout can be cleared or turned off", async () => {
  const context = { "dayfly-context": `01${"ab".repeat(16)}01` };
  const fetch = async (_, { headers }) => (headers["dayfly-after"] ? errorResponse(503, "not_yet") : ok(context));
  const [db, without] = [undefined, false].map(
    (session) => new Dayfly("http://a.invalid", { fetch, session, lossTimeoutMs: Infinity }),
  );
  for (const client of [db, without, without]) await client.gcounter("n").increment();
  await assert.rejects(db.gcounter("n").get({ deadlineMs: 200 }), { code: "not_yet", message: /session.clear/ });
  db.session.clear();
  assert.equal(await db.gcounter("n").get(), 1);
});

test("an exception after a write was sent leaves its outcome unknown", async () => {
  const onRetry = () => {
    throw new RangeError("a bug in a callback");
  };
  const unknown = { code: "client_error", outcome: "unknown", idempotencyKey: /^dayfly-seq:\w{16}:1$/ };
  await assert.rejects(scripted([LOST], { onRetry }).counter.increment(), unknown);
  await assert.rejects(scripted([ok({ "dayfly-context": "not a token" })]).counter.increment(), unknown);
  await assert.rejects(scripted([errorResponse(503, "busy")], { onRetry }).counter.increment(), RangeError);
});

test("a watch whose response is buffered reconnects, and repeats nothing", async () => {
  const event = (id) =>
    new Response(`id: ${id}\ndata: {"value":${id}}\n\n`, { headers: { "content-type": "text/event-stream" } });
  const { sent, counter } = scripted([event(1), new Promise(() => {}), event(1), event(2)], { timeoutMs: 200 });
  const watch = counter.watch();
  assert.deepEqual([(await watch.next()).value, (await watch.next()).value], [1, 2]);
  assert.deepEqual(
    sent.map((headers) => headers["last-event-id"]),
    [undefined, "1", undefined, "1"],
  );
});
