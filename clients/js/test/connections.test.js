// The pool of connections of `node:http`.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Dayfly } from "dayfly";
import { AGE_MAX_MS, SOCKETS_MAX } from "../src/wire/connections.js";
import { timing } from "../src/base/time.js";
import { LONG_TIMEOUTS } from "./partition.js";
import { eventually, serve } from "./servers.js";

const OPTIONS = { ...LONG_TIMEOUTS, grouping: false };
const times = (count, call) => Array.from({ length: count }, (_, index) => call(index));
const respond = (response) => response.end('{"value":1}');

test("a burst of writes shares a bounded number of connections, and starves no read", async (t) => {
  const [sockets, held] = [new Set(), []];
  let isHolding = true;
  const url = await serve(t, ({ method, socket }, response) => {
    if (method === "POST") sockets.add(socket);
    if (method === "POST" && isHolding) held.push(response);
    else respond(response);
  });
  const db = new Dayfly(url, OPTIONS);
  const writes = Promise.all(times(3 * SOCKETS_MAX, (index) => db.lwwregister(`k${index}`).set(1)));
  await eventually(() => assert.equal(held.length, SOCKETS_MAX));
  assert.equal(await db.gcounter("other").get(), 1);
  isHolding = false;
  held.forEach(respond);
  await writes;
  assert.equal(sockets.size, SOCKETS_MAX);
});

test("a retry after a reset takes a new connection", async (t) => {
  const sockets = new Set();
  let [dead, retries] = [new Set(), 0];
  const url = await serve(t, ({ socket }, response) => {
    sockets.add(socket);
    if (dead.has(socket)) socket.resetAndDestroy();
    else respond(response);
  });
  const counter = new Dayfly(url, { ...OPTIONS, onRetry: () => retries++ }).gcounter("n");
  await Promise.all(times(10, () => counter.get()));
  dead = new Set(sockets);
  assert.deepEqual([await counter.get(), dead.size, retries], [1, 10, 1]);
});

test("a busy connection is replaced once it is old, without an error", async (t) => {
  const sockets = new Set();
  const url = await serve(t, ({ socket }, response) => (sockets.add(socket), respond(response)));
  const counter = new Dayfly(url, { ...OPTIONS, onRetry: assert.ifError }).gcounter("n");
  let now = 0;
  t.mock.method(timing, "now", () => now);
  for (const [at, count] of [
    [0, 1],
    [AGE_MAX_MS - 1, 1],
    [AGE_MAX_MS + 1, 2],
  ]) {
    now = at;
    for (let round = 0; round < 3; round++) await counter.get();
    assert.equal(sockets.size, count);
  }
});
