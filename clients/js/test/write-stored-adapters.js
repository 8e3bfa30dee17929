// Writes the keys of every JavaScript adapter to a stored fixture, for stored-adapters.test.js.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { existsSync, mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { Dayfly } from "dayfly";
import { LONG_TIMEOUTS } from "./partition.js";
import { setting, TEST_TIMEOUT_MS, up } from "./servers.js";
import {
  ALGORITHMS,
  CACHED,
  COMPRESSED,
  EXPORT,
  expressSite,
  HITS,
  MANIFEST,
  NAMESPACES,
  openCache,
  openFlags,
  openLimiter,
  usersWithCheckout,
} from "./stored-adapters.js";

if (process.argv.length !== 3) {
  console.error("usage: DAYFLY=BINARY node write-stored-adapters.js tests/fixtures/stored/NAME");
  process.exit(2);
}
const cleanups = [];
try {
  // The servers need only the `after` method of a test's context.
  await writeFixture({ after: (cleanup) => cleanups.unshift(cleanup) }, join(process.argv[2], "adapters"));
} finally {
  for (const cleanup of cleanups) await cleanup();
}

/** Writes the export and its manifest, unless the directory already has them. */
async function writeFixture(t, directory) {
  if (existsSync(join(directory, MANIFEST))) {
    console.log(`${join(directory, MANIFEST)} already exists and is left unchanged`);
    return;
  }
  const { url } = await up(t, "--replicas", "1");
  const db = new Dayfly(url, LONG_TIMEOUTS);
  const site = await expressSite(t, db);
  const manifest = { written_at: Date.now(), express: await writeSessions(site) };
  await writeHits(db, site);
  for (const namespace of NAMESPACES) {
    for (const { key, value, ttlMs } of CACHED) assert(await openCache(db, namespace).set(key, value, ttlMs));
  }
  assert(await openCache(db, COMPRESSED.namespace).set(COMPRESSED.key, COMPRESSED.value));
  manifest.has_compressed_value = true;
  manifest.users_with_checkout = await writeFlags(t, db);
  const exported = execFileSync(setting("DAYFLY"), ["export", "--url", url], { timeout: TEST_TIMEOUT_MS });
  mkdirSync(directory, { recursive: true });
  writeFileSync(join(directory, EXPORT), exported);
  writeFileSync(join(directory, MANIFEST), `${JSON.stringify(manifest, null, 2)}\n`);
}

/** Returns the id and cookie of a valid session with one visit, and of one that has logged out. */
async function writeSessions(site) {
  const [anna, ben] = [await site.get("/login/anna"), await site.get("/login/ben")];
  await site.get("/visit", anna.cookie);
  await site.get("/logout", ben.cookie);
  return {
    logged_in: { id: anna.data.id, cookie: anna.cookie },
    logged_out: { id: ben.data.id, cookie: ben.cookie },
  };
}

async function writeHits(db, site) {
  for (const [id, hits] of HITS) {
    for (let hit = 0; hit < hits; hit++) await site.get(`/limited/${encodeURIComponent(id)}`);
    for (const algorithm of ALGORITHMS) assert((await openLimiter(db, algorithm).hit(id, { cost: hits })).allowed);
  }
}

/** Returns the users that this release includes in the rollout of `checkout`. */
async function writeFlags(t, db) {
  const rollout = [{ percent: 25, value: true }];
  await db.lwwregister("flags/checkout").set({ value: false, overrides: { anna: true }, rollout });
  await db.lwwregister("flags/theme").set("dark");
  await db.ewflag("flags/search").enable();
  await db.dwflag("flags/uploads").disable();
  return usersWithCheckout(await openFlags(t, db));
}
