// Compares reads through the public API with GETs by ioredis from a Redis on loopback.
// `cargo xtask bench embedded` runs it.

import assert from "node:assert/strict";
import { connect } from "dayfly-embedded";
import { clusterName, setting } from "../../../clients/js/test/servers.js";
import { startRedis } from "./redis.js";

const KEYS = Array.from({ length: 1000 }, (_, at) => `setting:${at}`);
/** As many keys as the package caches. */
const MANY_KEYS = Array.from({ length: 10_000 }, (_, at) => `setting:${at}`);
const VALUE = "v".repeat(32);
const WARM_UP_ROUNDS = 2;
const ROUNDS = process.argv.includes("--quick") ? 4 : 15;

const { redis, stop } = await startRedis();
const db = await connect({ broker: setting("DAYFLY_TEST_BROKER"), cluster: clusterName(), logLevel: "warn", env: {} });
for (let at = 0; at < MANY_KEYS.length; at += 500) {
  await db.batch(MANY_KEYS.slice(at, at + 500).map((key) => ({ type: "lwwregister", key, set: VALUE })));
}
await redis.mset(MANY_KEYS.flatMap((key) => [key, VALUE]));

const readLocally = (/** @type {string} */ key) => db.lwwregister(key).get();
const cases = [
  { name: "ioredis, 1,000 keys in turn", keys: KEYS, read: (key) => redis.get(key), times: [] },
  { name: "embedded, 1,000 keys in turn", keys: KEYS, read: readLocally, times: [] },
  { name: "embedded, 10,000 keys in turn", keys: MANY_KEYS, read: readLocally, times: [] },
];
// The cases alternate, so that other load on the machine affects them alike.
for (let round = -WARM_UP_ROUNDS; round < ROUNDS; round++) {
  for (const { keys, read, times } of cases) {
    for (let at = 0; at < MANY_KEYS.length; at++) {
      const began = performance.now();
      const value = await read(keys[at % keys.length]);
      if (round >= 0) times.push((performance.now() - began) * 1000);
      assert.equal(value, VALUE);
    }
  }
}

const quantile = (times, share) => times.sort((a, b) => a - b)[Math.floor(times.length * share)];
console.log("| read | median | mean | 99th percentile | median relative to Redis |\n|---|---|---|---|---|");
for (const { name, times } of cases) {
  const figures = [quantile(times, 0.5), times.reduce((a, b) => a + b) / times.length, quantile(times, 0.99)];
  const ratio = figures[0] / quantile(cases[0].times, 0.5);
  console.log(`| ${name} | ${figures.map((us) => `${us.toFixed(1)} µs`).join(" | ")} | ${ratio.toFixed(2)} |`);
}
await Promise.all([db.close(), stop()]);
