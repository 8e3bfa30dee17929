import assert from "node:assert/strict";
import { test } from "node:test";
import { link } from "../../../clients/js/test/link.js";
import { TEST_TIMEOUT_MS } from "../../../clients/js/test/servers.js";
import { newCluster, open } from "./databases.js";

test("a fresh read bypasses the cache, as an option of the call or of the client", async (t) => {
  const cluster = { ...newCluster(), deadlineMs: TEST_TIMEOUT_MS };
  const writer = await open(t, cluster);
  const proxy = await link(t, cluster.broker);
  for (const fresh of [false, true]) {
    const key = `fresh-${fresh}`;
    await writer.gcounter(key).increment();
    const db = await open(t, { ...cluster, broker: proxy.url, fresh });
    await db.gcounter(key).until(1);
    assert.equal(await db.gcounter(key).get(), 1);
    proxy.stall();
    await writer.gcounter(key).increment();
    const count = db.gcounter(key).get(fresh ? undefined : { fresh: true });
    assert.equal(await db.gcounter(key).get({ fresh: "best-effort" }), 1);
    proxy.restore();
    assert.equal(await count, 2);
    await db.close();
  }
});

test("without a broker, every read is fresh", async (t) => {
  const db = await open(t, { fresh: true });
  await db.gcounter("n").increment();
  assert.equal(await db.gcounter("n").get(), 1);
});
