// `get()` may be served from the cache. `get({})` always reads the replica.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { Host } from "../src/host.js";
import { ADMIT_EVERY, ENTRIES_MAX, SIZE_MAX } from "../src/read-cache.js";
import { newCluster, open } from "./databases.js";

const TYPES = ["lwwregister", "pncounter", "orset", "map", "ewflag"];
const KEYS = ["a", "b/c", "é"];

/** Stops the wall clock, and returns an object whose `now` sets it. */
function stopClock(t) {
  const [clock, real] = [{ now: Date.now() }, Date.now];
  Date.now = () => clock.now;
  t.after(() => (Date.now = real));
  return clock;
}

/** Counts the calls of a method of all hosts, and keeps the host of the latest. */
function countCalls(t, /** @type {string} */ name) {
  const [counter, method] = [{ calls: 0 }, Host.prototype[name]];
  Host.prototype[name] = function (...all) {
    counter.calls++;
    counter.host = this;
    return method.apply(this, all);
  };
  t.after(() => (Host.prototype[name] = method));
  return counter;
}

/** Returns a function that picks from a list, in an order that depends only on the seed. */
function picker(/** @type {number} */ seed) {
  let count = 0;
  return (items) => items[createHash("sha256").update(`${seed} ${count++}`).digest().readUInt32LE() % items.length];
}

function randomWrite(pick) {
  const [type, key] = [pick(TYPES), pick(KEYS)];
  const ttl = pick([{}, { expiresIn: 0.005 }, { expiresIn: 0.05 }]);
  const change = {
    lwwregister: { set: pick([1, "text", null, 2n ** 60n, [1], { nested: [2] }]) },
    pncounter: { increment: 1 },
    orset: { add: [pick([1, 2, 3])] },
    ewflag: { enable: true },
  }[type];
  const write = change ? { ...change, ...ttl } : { update: { [pick(KEYS)]: { type: "gset", add: [1], ...ttl } } };
  return { type, key, ...pick([write, write, write, { delete: true }, { expire: true, expiresIn: 0.02 }]) };
}

function mutate(value) {
  if (typeof value !== "object" || value === null) return;
  Object.values(value).forEach(mutate);
  value[Array.isArray(value) ? value.length : "added"] = "mutated";
}

test("a cached read equals an uncached one after any writes, expiry or mutation", async (t) => {
  const cluster = newCluster();
  const [db, peer] = [await open(t, cluster), await open(t, cluster)];
  await Promise.all([db.ready(), peer.ready()]);
  const [clock, reads] = [stopClock(t), countCalls(t, "readNow")];
  await db.gcounter("other").get({});
  const { host } = reads;
  let [hits, total] = [0, 0];
  for (let seed = 0; seed < 10; seed++) {
    const pick = picker(seed);
    const steps = [
      () => db.batch([randomWrite(pick)]),
      () => peer.batch([randomWrite(pick)]),
      async () => {
        await peer.batch([randomWrite(pick)]);
        db.session.import(peer.session.export());
      },
      () => (clock.now += pick([1, 4, 5, 20, 50])),
      () => (clock.now += pick([1, 5, -3])),
      () => setImmediate(),
    ];
    for (let step = 0; step < 100; step++) {
      await pick(steps)();
      for (const handle of TYPES.flatMap((type) => KEYS.map((key) => db[type](key)))) {
        // The cached read comes first, because the other would make the replica notice the time.
        const [before, version] = [reads.calls, host.version];
        const first = handle.get();
        const isHit = reads.calls === before;
        total++;
        const [cached, uncached] = await Promise.all([first, handle.get({})]);
        // If a read has waited or yielded, a write may have arrived between the two.
        if (host.version !== version) continue;
        hits += Number(isHit);
        assert.deepEqual(cached, uncached, `seed ${seed}, step ${step}, ${handle.type} ${handle.key}`);
        mutate(cached);
      }
    }
  }
  assert.ok(hits > total / 2, `only ${hits} of ${total} reads were served from the cache`);
});

test("a cached value is not served to a session that is ahead of the replica", async (t) => {
  const [db, other] = [await open(t), await open(t)];
  await other.gcounter("n").increment();
  assert.deepEqual([await db.gcounter("n").get(), await db.gcounter("n").get()], [0, 0]);
  db.session.import(other.session.export());
  const read = db.gcounter("n").get();
  read.catch(() => {});
  await setImmediate();
  await db.close();
  await assert.rejects(read, { code: "closed" });
});

test("on Lambda, a cached value is served only within the staleness bound", async (t) => {
  const cluster = newCluster();
  const peer = await open(t, cluster);
  await peer.gcounter("n").increment();
  const db = await open(t, { ...cluster, maxStalenessMs: 60_000, env: { AWS_LAMBDA_RUNTIME_API: "unused" } });
  await db.ready();
  const [clock, reads, read] = [stopClock(t), countCalls(t, "readNow"), db.lambda(() => db.gcounter("n").get())];
  assert.deepEqual([await read(), await read()], [1, 1]);
  await peer.gcounter("n").increment();
  const before = reads.calls;
  assert.deepEqual([await read(), reads.calls], [1, before]);
  clock.now += 60_000;
  assert.equal(await read(), 2);
});

test("the cache is bounded by the number and the size of its entries", async (t) => {
  const [tracked, untracked] = [countCalls(t, "trackRead"), countCalls(t, "untrackRead")];
  for (const [keys, size, limit] of [
    [2 * ENTRIES_MAX, 1, ENTRIES_MAX],
    [200, 50_000, SIZE_MAX / 50_000],
  ]) {
    const db = await open(t);
    tracked.calls = untracked.calls = 0;
    for (let key = 0; key < keys; key++) {
      if (size > 1) await db.lwwregister(`${key}`).set("x".repeat(size), { minimal: true });
      await db.lwwregister(`${key}`).get();
    }
    const held = tracked.calls - untracked.calls;
    assert.ok(untracked.calls > 0 && held > limit / 2 && held <= limit, `${held} entries of size ${size}`);
  }
});

test("a loop of cached reads lets the event loop run, even if the wall clock has stopped", async (t) => {
  const db = await open(t);
  stopClock(t);
  const loop = { hasRun: false };
  setImmediate().then(() => (loop.hasRun = true));
  for (let reads = 0; reads < 1e7 && !loop.hasRun; reads++) await db.gcounter("n").get();
  assert.ok(loop.hasRun);
});

test("handles of all types share one limit, and a key in frequent use replaces the oldest", async (t) => {
  const db = await open(t);
  const oldest = db.gcounter("a");
  for (let n = 1; n < ENTRIES_MAX; n++) db.ewflag(`${n}`);
  assert.equal(db.gcounter("a"), oldest);
  const handles = Array.from({ length: ADMIT_EVERY }, () => db.orset("a"));
  assert.equal(db.orset("a"), handles.at(-1));
  assert.notEqual(db.gcounter("a"), oldest);
});
