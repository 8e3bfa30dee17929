import assert from "node:assert/strict";
import { test } from "node:test";
import { eventually } from "../../../../clients/js/test/servers.js";
import { Dayfly } from "../../generated/client/src/index.js";
import { awaitLocalReads, times } from "./fixtures.js";
import { deploy, OPEN } from "./workerd.js";

/** Repeats `write` in eight loops, with a fault after every 40 writes. Returns their number. */
async function writeThrough(faults, write) {
  let [count, isDone] = [0, false];
  const loops = times(8, async (index) => {
    for (; !isDone; count++) await write(index);
  });
  const causeFaults = async () => {
    for (const fault of [...faults, () => (isDone = true)]) {
      const before = count;
      await eventually(() => assert.ok(count >= before + 40));
      await fault();
    }
  };
  await Promise.all([loops, causeFaults()]).finally(() => (isDone = true));
  return count;
}

for (const REPLICA of [false, true]) {
  const vars = { ...OPEN, REPLICA, FROZEN: true };
  const mode = REPLICA ? "with isolate replicas" : "without isolate replicas";

  test(`evictions neither lose nor repeat a write, ${mode}`, async (t) => {
    const { home, edge, edges } = await deploy(t, { vars, edges: 2 });
    const waits = Promise.all([edge.run("watch", "end", 1), edge.run("until", "end", 1)]);
    const evict = () => home.run("evict");
    const count = await writeThrough([evict, evict, evict], async (index) => {
      const [written, read] = await edges[index % 2].run("incrementAndGet", "n");
      assert.ok(read >= written);
    });
    assert.equal(await home.run("getWith", {}, "n"), count);
    assert.equal((await home.run("counts")).starts, 4);
    await home.run("increment", "end");
    assert.deepEqual(await waits, [1, 1]);
  });

  test(`kills neither lose nor repeat a write, ${mode}`, async (t) => {
    const { edge, restart } = await deploy(t, { vars });
    const counter = new Dayfly(edge.url).gcounter("n");
    const count = await writeThrough([restart, restart], async () => {
      assert.ok((await counter.increment()) <= (await counter.get()));
    });
    await restart();
    assert.equal(await counter.get(), count);
  });

  test(`clients that disconnect hold up no others, ${mode}`, async (t) => {
    const { edge } = await deploy(t, { vars: { ...vars, DELAY_MS: 20, DAYFLY_MAX_STALENESS_MS: 0 } });
    await times(6, async (index) => {
      for (let round = 1; round <= 15; round++) {
        const action = round % 2 ? "get" : "incrementAndGet";
        await edge.runUntil(AbortSignal.timeout(round * 3), action, "abandoned").catch(() => {});
        await edge.run("abandon", round * 3, action, "abandoned");
        assert.deepEqual(await edge.run("incrementAndGet", `k${index}`), [round, round]);
      }
    });
  });
}

test("an isolate replica recovers from a read of the log that never ends", async (t) => {
  const { edge } = await deploy(t, { vars: { REPLICA: true, DAYFLY_MAX_STALENESS_MS: 0 } });
  await awaitLocalReads(edge);
  await edge.run("fault", { hangingReads: 1 });
  assert.deepEqual(await edge.run("incrementAndGet", "n"), [1, 1]);
  await awaitLocalReads(edge);
});

test("long polls end although only the home's own timers advance its clock", async (t) => {
  const { edge } = await deploy(t, { vars: { ...OPEN, FROZEN: true } });
  const url = `${edge.url}/v1/data/gcounter/n`;
  for (let round = 0; round < 3; round++) {
    await edge.run("increment", "n");
    const headers = { "if-none-match": (await fetch(url)).headers.get("etag"), prefer: "wait=1" };
    assert.equal((await fetch(url, { headers, signal: AbortSignal.timeout(30_000) })).status, 304);
  }
});

test("a limiter notices that a distant home has recovered", async (t) => {
  const { edge } = await deploy(t, { vars: { DELAY_MS: 200 } });
  await edge.run("get", "n");
  await edge.run("fault", { isHomeDown: true });
  await eventually(() => assert.rejects(edge.run("hitUrgently"), /nothing was sent/));
  await edge.run("fault", { isHomeDown: false });
  let tries = 0;
  await eventually(() => (tries++, edge.run("hitUrgently")));
  assert.ok(tries < 50, `${tries} tries`);
});

test("full storage fails a write with its cause, and keeps the earlier ones", async (t) => {
  const { home, restart } = await deploy(t, { vars: OPEN });
  await home.run("increment", "n");
  await home.run("fault", { isDiskFull: true });
  const response = await fetch(`${home.url}/v1/data/gcounter/n`, { method: "POST", body: '{"increment":1}' });
  assert.equal(response.status, 503);
  assert.match(await response.text(), /SQLITE_FULL/);
  assert.equal(await home.run("get", "n"), 1);
  await home.run("fault", { isDiskFull: false });
  assert.equal(await eventually(() => home.run("increment", "n")), 2);
  await restart();
  assert.equal(await home.run("get", "n"), 2);
});
