// Adds the storage of a Durable Object to a stored fixture, for stored-home.test.js.

import { cpSync, existsSync } from "node:fs";
import { basename, join } from "node:path";
import { check, LARGE_KEYS, readJson, readLines, STORAGE } from "./stored-home.js";
import { deploy, OPEN } from "./workerd.js";

/** The time that passes during a restart. The shortest TTLs of the steps expire in it. */
const RESTART_MS = 10_000;
/** This many of the large keys exceed one row. The others exceed the size limit of the head. */
const KEYS_IN_SNAPSHOT = 5;

if (process.argv.length !== 3) {
  console.error("usage: node write-stored-home.js tests/fixtures/stored/NAME");
  process.exit(2);
}
/** @type {(() => unknown)[]} */
const cleanups = [];
try {
  // workerd needs only the `after` method of a test's context.
  await writeFixture({ after: (cleanup) => cleanups.unshift(cleanup) }, process.argv[2]);
} finally {
  for (const cleanup of cleanups) await cleanup();
}

/**
 * Runs the fixture's steps at the time in its manifest, unless it already has the storage.
 * @param {{after(cleanup: () => unknown): void}} t
 * @param {string} fixture
 */
async function writeFixture(t, fixture) {
  const destination = join(fixture, STORAGE);
  if (existsSync(destination)) return console.log(`${destination} already exists and is left unchanged`);
  const vars = { ...OPEN, CLOCK_SHIFT_MS: readJson(fixture, "manifest.json").written_at - Date.now() };
  const { home, restart, stop, storage } = await deploy(t, { vars, edges: 0 });
  /** @param {object} operation */
  const write = (operation) => check(home.url, { request: "POST /v1/batch", body: [operation] });
  const large = LARGE_KEYS.map(({ value, ...key }) => ({ ...key, set: value }));
  for (const operation of large.slice(0, KEYS_IN_SNAPSHOT)) await write(operation);
  for (const step of readLines(fixture, "ops.jsonl")) {
    if (step.type) await write(step);
    else if (step.request) await check(home.url, step);
    else if (step.then) {
      if (step.then === "restart") {
        await check(home.url, { request: "POST /v1/snapshot" });
        for (const operation of large.slice(KEYS_IN_SNAPSHOT)) await write(operation);
      }
      // Every event is a restart, which also changes the writer id.
      vars.CLOCK_SHIFT_MS += RESTART_MS;
      await restart({ vars });
    } else if (!step.killed_during) throw new Error(`unknown step with the fields ${Object.keys(step)}`);
  }
  // Closing the database moves SQLite's write-ahead log into the main file.
  await home.run("evict");
  await stop();
  // The metadata is workerd's own schedule of alarms, and the counter belongs to a benchmark.
  cpSync(storage, destination, { recursive: true, filter: (path) => !/^(metadata\.|COUNTER$)/.test(basename(path)) });
}
