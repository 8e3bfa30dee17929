// The home opens the storage that each release wrote with write-stored-home.js.

import assert from "node:assert/strict";
import { existsSync, readdirSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { check, LARGE_KEYS, readJson, readLines, STORAGE } from "./stored-home.js";
import { deploy, OPEN } from "./workerd.js";

const STORED = fileURLToPath(new URL("../../../../tests/fixtures/stored", import.meta.url));
const RELEASES = readdirSync(STORED).filter((name) => existsSync(join(STORED, name, STORAGE)));
const HOUR_MS = 3_600_000;

test("there is a fixture", () => assert.notDeepEqual(RELEASES, []));

for (const release of RELEASES) {
  const fixture = join(STORED, release);
  const { written_at: writtenAt, deadline } = readJson(fixture, "manifest.json");
  const moments = [
    { name: "two hours later", at: writtenAt + 2 * HOUR_MS, hasIdempotencyKeys: true },
    { name: "five years later", at: writtenAt + 5 * 365 * 24 * HOUR_MS },
    { name: "after the deadline", at: deadline + HOUR_MS },
  ];
  for (const { name, at, hasIdempotencyKeys } of moments) {
    test(`the storage that ${release} wrote, ${name}`, async (t) => {
      const vars = { ...OPEN, CLOCK_SHIFT_MS: at - Date.now() };
      const { home, restart } = await deploy(t, { vars, edges: 0, stored: join(fixture, STORAGE) });
      const isLate = at > deadline;
      const expected = expectedContents(fixture, isLate);
      assert.deepEqual(await contentsOf(home.url), expected);

      if (hasIdempotencyKeys) {
        for (const step of readLines(fixture, "ops.jsonl")) if (step.idempotency_key) await check(home.url, step);
        assert.deepEqual(await contentsOf(home.url), expected);
      }
      for (const call of readLines(fixture, "checks.jsonl")) {
        // Like an export, this storage lacks the counter lease of the interrupted last step.
        if ((call.after_deadline ?? isLate) === isLate && !call.except?.includes("export")) await check(home.url, call);
      }

      // The new writes survive, both after the old snapshot and in one that replaces it.
      const changed = await contentsOf(home.url);
      assert.notDeepEqual(changed, expected);
      await restart();
      assert.deepEqual(await contentsOf(home.url), changed);
      await check(home.url, { request: "POST /v1/snapshot" });
      await restart();
      assert.deepEqual(await contentsOf(home.url), changed);
    });
  }
}

/** @typedef {Map<string, {value: unknown, expiresAt: number | undefined}>} Contents By type and key. */

/** @returns {Contents} */
function expectedContents(/** @type {string} */ fixture, /** @type {boolean} */ isLate) {
  const contents = new Map();
  for (const entry of [...readJson(fixture, "expected.json"), ...LARGE_KEYS]) {
    if (isLate && entry.expires_at) continue;
    const value = isLate ? (entry.after_deadline ?? entry.value) : entry.value;
    contents.set(`${entry.type}/${entry.key}`, { value, expiresAt: entry.expires_at });
  }
  return contents;
}

/** @returns {Promise<Contents>} */
async function contentsOf(/** @type {string} */ url) {
  const { keys } = await check(url, { request: "GET /v1/keys?limit=1000", expect: { next: null } });
  const contents = new Map();
  for (const { type, key } of keys) {
    const read = await check(url, { request: `GET /v1/data/${type}/${encodeURIComponent(key)}` });
    contents.set(`${type}/${key}`, { value: read.value, expiresAt: read.expires_at });
  }
  return contents;
}
