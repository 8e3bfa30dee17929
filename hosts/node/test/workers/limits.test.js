// workerd enforces few of Cloudflare's limits, so these tests count what the limits apply to.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { request } from "node:http";
import { test } from "node:test";
import { eventually } from "../../../../clients/js/test/servers.js";
import { awaitLocalReads, times } from "./fixtures.js";
import { deploy, OPEN } from "./workerd.js";

test("the requests and rows that Cloudflare bills", async (t) => {
  const { home, edge } = await deploy(t, { vars: { DAYFLY_MAX_STALENESS_MS: 600_000 } });
  assert.equal(await home.run("wasmBytes"), 0, "a Worker's startup instantiates nothing");
  for (let count = 0; count < 300; count++) await edge.run("hit", randomUUID());
  await times(10, () => edge.run("get", "n"));
  const { rowsWritten } = await home.run("counts");
  t.diagnostic(`${rowsWritten / 300} rows per write`);
  assert.ok(rowsWritten >= 300 && rowsWritten < 300 * 1.3);
  assert.equal((await edge.run("counts")).request, 310);

  await awaitLocalReads(edge);
  const loaded = await edge.run("counts");
  assert.ok(loaded.readLog < 50, "a load fits the subrequests of one request");
  await times(50, () => edge.run("getLocally", "n"));
  assert.deepEqual(await edge.run("counts"), loaded);
});

test("an isolate replica makes one request for a read after the staleness bound", async (t) => {
  const { edge } = await deploy(t, { vars: { DAYFLY_MAX_STALENESS_MS: 0 } });
  await awaitLocalReads(edge);
  const before = await edge.run("counts");
  for (let count = 0; count < 10; count++) await edge.run("getLocally", "n");
  assert.deepEqual(await edge.run("counts"), { ...before, readLog: before.readLog + 10 });
});

test("large bodies get an error instead of using up the memory", async (t) => {
  const { home } = await deploy(t, { vars: OPEN });
  await assert.rejects(home.run("call", "lwwregister", "k", "set", "x".repeat(3e6)), /body_too_large/);
  const statuses = [];
  const unfinished = await times(12, () => {
    const upload = request(`${home.url}/v1/batch`, { method: "POST" }, (it) => statuses.push(it.statusCode));
    upload.on("error", () => {}).write(" ".repeat(2e6));
    return upload;
  });
  await eventually(() => assert.ok(statuses.includes(503)));
  const write = { method: "POST", body: '{"increment":1}'.padEnd(900_000) };
  await eventually(async () => assert.equal((await fetch(`${home.url}/v1/data/gcounter/n`, write)).status, 200));
  for (const upload of unfinished) upload.destroy();
});

test("an isolate keeps replicas of only a few databases", async (t) => {
  const { edge } = await deploy(t);
  const read = (index) => edge.run("getWith", { name: `tenant${index}`, replica: true }, "n");
  await times(2, read);
  const before = await edge.run("wasmBytes");
  assert.deepEqual(await times(6, read), Array(6).fill(0));
  assert.ok((await edge.run("wasmBytes")) < 2 * before);
});
