// Brings a deployment into the state that a test or a benchmark needs.

import assert from "node:assert/strict";
import { randomBytes, randomUUID } from "node:crypto";
import { on, once } from "node:events";
import WebSocket from "ws";
import { eventually } from "../../../../clients/js/test/servers.js";

export const times = (count, action) => Promise.all(Array.from({ length: count }, (_, index) => action(index)));

/** Waits until an isolate's replica serves a read without calling the home's. */
export function awaitLocalReads(isolate) {
  return eventually(async () => {
    const before = await isolate.run("counts");
    await isolate.run("getLocally", "n");
    assert.equal((await isolate.run("counts")).request, before.request);
  });
}

/** Passes batches of new registers to `write` until it fails. Returns a count and the error. */
export async function fill(write, valueBytes) {
  const length = Math.min(500, Math.ceil(60_000 / valueBytes));
  const register = () => ({ type: "lwwregister", key: randomUUID(), set: randomBytes(valueBytes / 2).toString("hex") });
  for (let count = 0; ; count += length) {
    try {
      await write(Array.from({ length }, register));
    } catch (error) {
      return { count, error };
    }
  }
}

export const INSPECTED = ["--inspector-addr=127.0.0.1:0"];

/** Connects to V8's inspector, and returns a function that measures the live memory of the home's isolate. */
export async function memoryMeter(t, { home, output }) {
  const [, port] = [...output().matchAll(/"listen-inspector","port":(\d+)/g)].at(-1);
  const socket = new WebSocket(`ws://127.0.0.1:${port}/home`).on("error", () => {});
  await once(socket, "open");
  t.after(() => socket.terminate());
  socket.send(JSON.stringify({ id: 0, method: "Runtime.enable" }));
  const contextId = JSON.parse((await once(socket, "message"))[0]).params.context.id;
  return async () => {
    const wasm = await home.run("wasmBytes");
    const messages = on(socket, "message");
    // Cloudflare collects garbage before it enforces the limit.
    socket.send(JSON.stringify({ id: 1, method: "Runtime.evaluate", params: { contextId, expression: "gc(), gc()" } }));
    socket.send(JSON.stringify({ id: 2, method: "Runtime.getHeapUsage" }));
    for await (const [message] of messages) {
      const { id, result } = JSON.parse(message);
      if (id === 1) assert.ok(result && !result.exceptionDetails, String(message));
      if (id === 2) return { wasm, script: result.usedSize + result.backingStorageSize };
    }
  };
}
