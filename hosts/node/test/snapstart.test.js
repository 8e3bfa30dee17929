import assert from "node:assert/strict";
import crypto from "node:crypto";
import { syncBuiltinESMExports } from "node:module";
import { beforeEach, test } from "node:test";
import { connect } from "dayfly-embedded";
import { newCluster, open } from "./databases.js";

const TRACE_ID = "_X_AMZN_TRACE_ID";

beforeEach(() => {
  Object.assign(process.env, { AWS_LAMBDA_RUNTIME_API: "unused", AWS_LAMBDA_INITIALIZATION_TYPE: "snap-start" });
  delete process.env[TRACE_ID];
});

test("a replica with a broker does not start before the snapshot", async (t) => {
  await assert.rejects(connect({ ...newCluster(), env: {} }), { code: "closed", message: /inside the handler/ });
  assert.equal(await (await open(t)).gcounter("n").increment(), 1);
});

test("clones with the same random numbers count every write", async (t) => {
  const options = { ...newCluster(), brokerLogMib: 16 };
  process.env[TRACE_ID] = "Root=1-00000000-000000000000000000000000";
  // As in restored processes, Node's generators return the same numbers to each clone.
  let calls = 0;
  t.mock.method(crypto, "randomBytes", (/** @type {number} */ length) => Buffer.alloc(length, ++calls));
  t.mock.method(globalThis.crypto, "getRandomValues", (/** @type {Uint32Array} */ array) => array.fill(7));
  syncBuiltinESMExports();
  t.after(() => (t.mock.restoreAll(), syncBuiltinESMExports()));

  const [names, counts] = [new Set(), []];
  for (let clone = 0; clone < 3; clone++) {
    calls = 0;
    const db = await open(t, options);
    await db.lambda(async () => {
      counts.push(await db.gcounter("n").increment());
      names.add((await db.status()).name);
    })();
  }
  assert.deepEqual([names.size, counts], [3, [1, 2, 3]]);
});
