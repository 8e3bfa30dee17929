// Brings a deployment into the state that a test or a benchmark needs.

import assert from "node:assert/strict";
import { randomBytes, randomUUID } from "node:crypto";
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
