// workerd does not enforce an isolate's 128 MB, so these tests measure its memory.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { get } from "node:http";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { eventually } from "../../../../clients/js/test/servers.js";
import { Dayfly } from "../../generated/client/src/index.js";
import { awaitLocalReads, fill, INSPECTED, memoryMeter, times } from "./fixtures.js";
import { deploy, OPEN } from "./workerd.js";

const BYTES_MAX = 110e6;
const PATIENT = { deadlineMs: 180_000, timeoutMs: 60_000 };

async function warningCount(isolate) {
  return (await isolate.run("warnings")).filter((text) => text.includes("no memory for a replica")).length;
}

/** Measures the isolate again and again while `work` runs, and asserts that it stays within the limit. */
async function assertFits(t, deployment, work) {
  const measure = await memoryMeter(t, deployment);
  let [peak, isDone] = [{ wasm: 0, script: 0 }, false];
  const working = work().finally(() => (isDone = true));
  working.catch(() => {});
  for (let isLast = false; !isLast; await sleep(50)) {
    isLast = isDone;
    const now = await measure();
    if (now.wasm + now.script > peak.wasm + peak.script) peak = now;
  }
  await working;
  const usage = `at most ${peak.wasm} bytes of WebAssembly and ${peak.script} of JavaScript`;
  t.diagnostic(usage);
  assert.ok(peak.wasm + peak.script < BYTES_MAX, usage);
}

/**
 * Opens an event stream, and notes whether it has shown `marker`. A stalled one reads nothing. On a
 * busy machine the home drops others as too slow, and those reconnect, as the clients do.
 */
function watch(t, url, marker, isStalled = false, seen = { status: 0, hasMarker: false }) {
  return new Promise((resolve, reject) => {
    const request = get(url, { headers: { accept: "text/event-stream" }, agent: false }, (response) => {
      seen.status = response.statusCode;
      let tail = "";
      response.on("error", () => {});
      if (isStalled) return resolve(seen);
      response.on("data", (bytes) => {
        seen.hasMarker ||= (tail + bytes).includes(marker);
        tail = bytes.toString("latin1", Math.max(0, bytes.length - marker.length));
      });
      response.on("close", () => {
        if (seen.status === 200 && !seen.hasMarker) watch(t, url, marker, false, seen).catch(() => {});
      });
      resolve(seen);
    });
    request.on("error", reject);
    t.after(() => {
      seen.status = 0;
      request.destroy();
    });
  });
}

async function snapshot(home) {
  await eventually(async () => assert.equal((await fetch(`${home.url}/v1/snapshot`, { method: "POST" })).status, 204));
}

async function fillMap(map, fields) {
  const field = (n) => [`f${n}`, { type: "lwwregister", set: "x".repeat(20_000) }];
  for (let n = 0; n < fields; n += 2) await map.update(Object.fromEntries([field(n), field(n + 1)]));
}

for (const valueBytes of [16, 20_000]) {
  test(`a store full of ${valueBytes}-byte values, a snapshot, 1,000 watches and large reads fit together`, async (t) => {
    const deployment = await deploy(t, { vars: OPEN, flags: INSPECTED });
    const { home, restart } = deployment;
    const db = new Dayfly(home.url, PATIENT);
    const [online, large, huge] = [db.orset("online"), db.map("large"), db.map("huge")];
    for (let n = 0; n < 10; n++) await online.add(await times(400, () => randomUUID()));
    await online.add(["leaves"]);
    await Promise.all([fillMap(large, 100), fillMap(huge, 400)]);
    const { count, error } = await fill((batch) => db.batch(batch), valueBytes);
    assert.equal(error.code, "store_full");
    assert.doesNotMatch(error.message, /raise/);
    assert.ok((await db.status()).usage.data > 23.9 * 2 ** 20);

    await assertFits(t, deployment, async () => {
      const watches = [];
      const url = `${home.url}/v1/data/orset/online`;
      for (let n = 0; n < 20; n++) watches.push(...(await times(50, (it) => watch(t, url, '"arrives"', it === 0))));
      assert.ok(watches.every(({ status }) => status === 200));
      const read = async (map, fields) => assert.equal(Object.keys(await map.get()).length, fields);
      const full = { minimal: false };
      const rewrite = (n) => large.update({ [`f${n}`]: { type: "lwwregister", set: "y".repeat(19_000) } }, full);
      const reject = () => assert.rejects(db.lwwregister("k").set(Array(400_000).fill(0)), /JSON values/);
      await large.remove(["f98", "f99"]);
      await Promise.all([
        snapshot(home),
        times(80, () => new Dayfly(home.url, PATIENT).map("large").get()),
        times(3, () => read(huge, 400)),
        times(20, (n) => (n < 2 ? rewrite(n) : new Dayfly(home.url, PATIENT).map("large").remove(["none"], full))),
        times(10, reject),
        online.add(["arrives"]),
      ]);
      await eventually(() => assert.equal(watches.filter(({ hasMarker }) => hasMarker).length, 980));
    });
    const { objectBytesMax } = await home.run("inspect");
    assert.ok(objectBytesMax < 2e6 && (await home.run("counts")).rowBytesMax < 2e6);

    await restart();
    await assertFits(t, deployment, async () => assert.equal(await home.run("db", "count", {}), count + 3));
  });
}

test("an isolate replica that does not fit beside the home reads from it, with one warning", async (t) => {
  const deployment = await deploy(t, { vars: OPEN, flags: INSPECTED });
  const { home, edge, restart } = deployment;
  await home.run("increment", "n");
  const { count } = await fill((batch) => home.run("db", "batch", batch), 20_000);
  await restart();
  await assertFits(t, deployment, async () => {
    await eventually(async () =>
      assert.ok((await home.run("getLocally", "n")) === 1 && (await warningCount(home)) > 0),
    );
    assert.deepEqual(await times(20, () => home.run("getLocally", "n")), Array(20).fill(1));
  });
  await awaitLocalReads(edge);
  assert.equal(await edge.run("db", "count", {}), count + 1);
  assert.equal(await warningCount(home), 1);
});

test("an isolate replica makes way for a home that grows, and so do other homes", async (t) => {
  const deployment = await deploy(t, { vars: { DAYFLY_MAX_STALENESS_MS: 0 }, flags: INSPECTED });
  const { home } = deployment;
  await home.run("increment", "n");
  await awaitLocalReads(home);
  await assertFits(t, deployment, async () => {
    for (const name of ["main", "second", "third", "fourth"]) {
      await home.run("batchWith", { name }, [{ type: "gcounter", key: "m", increment: 7 }]);
      const write = async (batch) => [await home.run("batchWith", { name }, batch), await home.run("getLocally", "n")];
      assert.match((await fill(write, 20_000)).error.message, /store_full/);
    }
    for (const name of ["main", "second", "third"]) assert.equal(await home.run("getWith", { name }, "m"), 7);
  });
  assert.equal(await warningCount(home), 1);
});
