// Compares the resident memory per login and per limiter key with that of Redis.
// `cargo xtask bench embedded/memory` runs it.

import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { setTimeout } from "node:timers/promises";
import { connect } from "dayfly-embedded";
import { startRedis } from "./redis.js";

const TTL = { expiresIn: 7200 };
const BATCH = 20;
/** These items are written first and not counted, so that compiled code is not counted either. */
const WARM_UP = 10_000;
const SESSION = JSON.stringify({
  cookie: { originalMaxAge: 1_800_000, expires: new Date(), httpOnly: true, path: "/" },
  userId: 123456,
});
/** A sliding window that is hit all the time has this many slots, each named by its deadline. */
const SLOTS = Array.from({ length: 11 }, (_, n) => `${Date.now() + n * 6000}`);

const limiterKey = (/** @type {number} */ n) => `rate-limit/10.${n >> 16}.${(n >> 8) & 255}.${n & 255}`;
const HIT = { type: "pncounter", increment: 1, ttlIfNone: true, ...TTL };

/**
 * Each kind of item has the writes of its store, and the equivalent Redis commands. A million
 * logins or sliding windows exceed the largest store.
 * @type {Record<string, {key: (n: number) => string, counts: number[], writes: object[],
 *   commands: (key: string) => unknown[][]}>}
 */
const KINDS = {
  login: {
    key: () => `session/${randomBytes(24).toString("base64url")}`,
    counts: [1e5],
    commands: (key) => [["set", key, SESSION, "EX", TTL.expiresIn]],
    writes: [
      { type: "lwwregister", set: SESSION },
      { type: "dwflag", enable: true },
      { type: "lwwregister", expire: true },
      { type: "dwflag", expire: true },
    ].map((write) => ({ ...write, ...TTL })),
  },
  limiter: {
    key: limiterKey,
    counts: [1e5, 1e6],
    commands: (key) => [["set", key, 1, "EX", TTL.expiresIn]],
    writes: [HIT],
  },
  "busy sliding window": {
    key: limiterKey,
    counts: [1e4, 1e5],
    commands: (key) => [
      ["hset", key, ...SLOTS.flatMap((slot) => [slot, 1])],
      ["expire", key, TTL.expiresIn],
    ],
    writes: SLOTS.map((slot) => ({ type: "map", update: { [slot]: HIT } })),
  },
};

async function measure(/** @type {string} */ kind, /** @type {number} */ count) {
  const { key, commands, writes } = KINDS[kind];
  const [db, { redis, stop }] = [
    await connect({ env: {}, data: ":memory:", storeMib: 1024, logLevel: "error" }),
    await startRedis(),
  ];
  const fill = async (/** @type {number} */ from, /** @type {number} */ to) => {
    for (let at = from; at < to; at += BATCH) {
      const keys = Array.from({ length: BATCH }, (_, n) => key(at + n));
      await db.batch(keys.flatMap((key) => writes.map((write) => ({ ...write, key }))));
      await redis.pipeline(keys.flatMap(commands)).exec();
    }
    globalThis.gc();
    await setTimeout(1000);
    const redisBytes = Number(/used_memory_rss:(\d+)/.exec(await redis.info("memory"))[1]);
    return [(await db.status()).usage.data, process.memoryUsage.rss(), redisBytes];
  };
  const [before, after] = [await fill(0, WARM_UP), await fill(WARM_UP, WARM_UP + count)];
  const figures = [count, ...after.map((bytes, at) => Math.round((bytes - before[at]) / count))];
  console.log(`| ${kind} | ${figures.map((it) => it.toLocaleString("en")).join(" | ")} |`);
  await Promise.all([db.close(), stop()]);
}

const [, script, kind, count] = process.argv;
if (kind in KINDS) await measure(kind, Number(count));
else {
  console.log("| item | count | `usage.data` | resident | resident in Redis |\n|---|---|---|---|---|");
  for (const [kind, { counts }] of Object.entries(KINDS)) {
    for (const count of process.argv.includes("--quick") ? counts.slice(0, 1) : counts) {
      // Memory never shrinks, so each row needs a new process. Its JavaScript heap is kept small.
      const flags = ["--expose-gc", "--max-semi-space-size=1"];
      execFileSync(process.execPath, [...flags, script, kind, `${count}`], { stdio: "inherit" });
    }
  }
}
