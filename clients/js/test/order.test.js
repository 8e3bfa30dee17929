// The calls of one client on one key take effect in the order in which they were made.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";
import { Dayfly } from "dayfly";
import { KeyvDayfly } from "dayfly/keyv";
import { checkPrograms, generator } from "./programs.js";
import { eventually, nodes, up } from "./servers.js";

const PATIENT = { deadlineMs: 80_000, timeoutMs: 30_000 };
const times = (count, call) => Array.from({ length: count }, (_, index) => call(index));

/** Returns a client whose first request waits for `release`. */
function stalled(url) {
  const [paths, gate] = [[], {}];
  const opened = new Promise((resolve) => (gate.release = resolve));
  async function send(to, init) {
    if (paths.push(new URL(to).pathname) === 1) await opened;
    return fetch(to, init);
  }
  return { db: new Dayfly(url, { ...PATIENT, fetch: send }), paths, ...gate };
}

test("unawaited calls return the same as awaited ones", async (t) => {
  const { url } = await up(t, "--replicas", "1");
  const random = generator(1);
  for (const [name, options] of Object.entries({
    "in groups": {},
    "without groups": { grouping: false },
    "with a slow token callback": { token: () => sleep(random(3), "") },
  })) {
    await t.test(name, () => checkPrograms(new Dayfly(url, { ...PATIENT, ...options }), new Dayfly(url, PATIENT), 2));
  }
});

test("unawaited calls keep their order through lost requests, lost responses and failovers", async (t) => {
  const servers = await nodes(t, 2);
  const urls = servers.map(({ url }) => url);
  const random = generator(2);
  let lostGroups = 0;
  async function lossy(to, init) {
    const isGroup = /\/v1\/group\/(writes|mixed)$/.test(to);
    const fate = random(isGroup ? 4 : 16);
    if (fate === 0) throw new Error("the request was lost");
    const response = await fetch(to, init);
    if (fate > 1) return response;
    // A retry that overtakes replication briefly counts twice, even if it is awaited.
    for (const url of urls) await new Dayfly(url, PATIENT).gcounter("any").get({ fresh: true });
    lostGroups += Number(isGroup);
    throw new Error("the response was lost");
  }
  await checkPrograms(new Dayfly(urls, { ...PATIENT, fetch: lossy }), new Dayfly(urls[0], PATIENT), 3);
  assert.ok(lostGroups > 0);
});

test("the queue of a key", async (t) => {
  const { url } = await up(t, "--replicas", "1");

  await t.test("sends many writes in few groups", async () => {
    const { db, paths, release } = stalled(url);
    release();
    const values = times(1000, (index) => index);
    assert.deepEqual(await Promise.all(values.map((value) => db.lwwregister("many").set(value))), values);
    assert.equal(await db.lwwregister("many").get(), 999);
    assert.ok(paths.length < 50, `${paths.length} requests`);
  });

  await t.test("sends a stampede of cache writes in one group", async () => {
    const { db, paths, release } = stalled(url);
    const cache = new KeyvDayfly(db);
    release();
    await Promise.all(times(100, (index) => cache.set("hot", `${index}`)));
    assert.deepEqual([paths.length, await cache.get("hot")], [2, "99"]);
  });

  await t.test("reads many cache entries in one request, or in several if they are large", async () => {
    const { db, paths, release } = stalled(url);
    const cache = new KeyvDayfly(db);
    release();
    for (const [length, requests] of [
      [10, 1],
      [60_000, 5],
    ]) {
      const entries = times(100, (index) => ({ key: `many/${index}`, value: `${index}`.padEnd(length) }));
      await cache.setMany(entries);
      paths.length = 0;
      const values = await cache.getMany(entries.map(({ key }) => key));
      assert.deepEqual([values, paths.length], [entries.map(({ value }) => value), requests]);
    }
  });

  await t.test("counts against a deadline, and outlives calls that fail in it", async () => {
    const [{ db, release }, stop] = [stalled(url), new AbortController()];
    const register = db.lwwregister("failing");
    const first = register.set(1);
    await nextTurn();
    const [late, aborted] = [register.set(2, { deadlineMs: 20 }), register.set(3, { signal: stop.signal })];
    const last = register.get();
    stop.abort();
    await assert.rejects(aborted, { code: "aborted", outcome: "refused" });
    await assert.rejects(late, { code: "timeout", outcome: "refused" });
    await assert.rejects(register.get({ deadlineMs: 20 }), { code: "timeout" });
    release();
    assert.deepEqual([await first, await last], [1, 1]);
  });

  await t.test("lets reads, increments and other keys pass each other", async () => {
    for (const call of [(db) => db.gcounter("passing").get(), (db) => db.gcounter("passing").increment()]) {
      const { db, release } = stalled(url);
      const first = call(db);
      await nextTurn();
      const second = await call(db);
      assert.equal(await db.lwwregister("other").set(1), 1);
      release();
      assert.ok((await first) >= second);
    }
  });

  await t.test("is not held up by until, or by a wait for a counter lease", async () => {
    let hasRights = false;
    const lacking = () => Response.json({ error: { code: "no_rights", message: "" } }, { status: 503 });
    const send = (to, init) => (init.body?.includes("decrement") && !hasRights ? lacking() : fetch(to, init));
    const stock = new Dayfly(url, { ...PATIENT, fetch: send }).bcounter("stock");
    const [sale, goal] = [stock.decrement(1), stock.until(5)];
    assert.deepEqual([await stock.increment(5), await goal], [5, 5]);
    hasRights = true;
    assert.equal(await sale, 4);
  });

  await t.test("in an edge runtime holds only calls that are made together", async (t) => {
    globalThis.EdgeRuntime = "edge-runtime";
    t.after(() => delete globalThis.EdgeRuntime);
    const { db, paths, release } = stalled(url);
    const register = db.lwwregister("edge");
    const together = Promise.all([register.set(1), register.get()]);
    await eventually(() => assert.equal(paths.length, 1));
    assert.equal(await register.get(), null);
    release();
    assert.deepEqual(await together, [1, 1]);
  });
});
