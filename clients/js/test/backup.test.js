import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { Dayfly } from "dayfly";
import { TEST_TIMEOUT_MS, up } from "./servers.js";

test("an export is restored exactly, however often it is imported", async (t) => {
  const db = new Dayfly((await up(t)).url, { deadlineMs: TEST_TIMEOUT_MS });
  const numbers = Array.from({ length: 3000 }, (_, number) => 1000 + number);
  await db.orset("a/set").add(numbers);
  await db.gcounter("a/count").increment(2n ** 63n + 1n);
  await db.gcounter("b").increment();
  const lines = [];
  for await (const line of db.export({ prefix: "a/" })) lines.push(line);
  await db.orset("a/set").delete();

  const totals = { imported: 3001, expired: 0 };
  assert.deepEqual(await db.import(lines, { dryRun: true }), totals);
  assert.deepEqual(await db.orset("a/set").get(), []);
  assert.deepEqual(await db.import([...lines, ""]), totals);
  assert.deepEqual(await db.import(db.export({ prefix: "a/" })), totals);
  assert.deepEqual(await db.orset("a/set").get(), numbers);
  assert.equal(await db.gcounter("a/count").get(), 2n ** 63n + 1n);
  await assert.rejects(db.import([lines[0], "", "{"]), { code: "bad_json", message: /^line 3: / });
  await assert.rejects(db.import(lines.join("\n")), TypeError);
  await assert.rejects(db.save(), { code: "no_storage" });
});

test("an import first checks that all its batches fit together", async (t) => {
  const db = new Dayfly((await up(t, "--replicas", "1", "--store-mib", "1")).url, { deadlineMs: TEST_TIMEOUT_MS });
  const line = (_, key) => JSON.stringify({ type: "lwwregister", key: `k${key}`, value: "x".repeat(10_000) });
  await assert.rejects(db.import(Array.from({ length: 300 }, line), { partial: true }), { code: "store_full" });
  assert.equal(await db.count(), 0);
});

test("replace makes the keys under a prefix equal to the export, unless it is cut off", async (t) => {
  const db = new Dayfly((await up(t)).url, { deadlineMs: TEST_TIMEOUT_MS });
  const sets = [db.orset("a/team"), db.orset("b/team")];
  const values = () => Promise.all(sets.map((set) => set.get()));
  for (const set of sets) await set.add(["anna"]);
  const lines = [];
  for await (const line of db.export()) lines.push(line);
  for (const set of sets) await set.add(["mallory"]);

  await assert.rejects(db.import(lines.slice(0, -1), { replace: true }), /incomplete/);
  assert.deepEqual(await db.import(lines, { replace: true, prefix: "a/" }), { imported: 1, expired: 0 });
  assert.deepEqual(await values(), [["anna"], ["anna", "mallory"]]);
});

test("a saved write survives a crash", async (t) => {
  const directory = mkdtempSync(join(tmpdir(), "dayfly-save-"));
  const flags = ["--replicas", "1", "--data", directory, "--save-seconds", "0"];
  const server = await up(t, ...flags);
  const db = new Dayfly(server.url, { deadlineMs: TEST_TIMEOUT_MS });
  await db.gcounter("count").increment(3);
  assert.deepEqual(await db.save(), [(await db.status()).name]);
  await server.kill();

  const restarted = new Dayfly((await up(t, ...flags)).url, { deadlineMs: TEST_TIMEOUT_MS });
  t.after(() => rmSync(directory, { recursive: true }));
  assert.equal(await restarted.gcounter("count").get(), 3);
});
