// What write-stored-home.js and stored-home.test.js share. The files of a fixture are described in
// tests/fixtures/stored/README.md.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { parse, stringify } from "../../../../clients/js/src/base/json.js";
import { eventually } from "../../../../clients/js/test/servers.js";

/**
 * @typedef {{request: string, body?: unknown, idempotency_key?: string, is_retry?: boolean,
 *   expect?: Record<string, unknown>}} Call A request of `ops.jsonl` or `checks.jsonl`.
 */

/** The directory of a fixture that holds workerd's files. */
export const STORAGE = "durable-object";

/** Registers that fill two rows of the snapshot, and a segment after it. They must not change. */
export const LARGE_KEYS = Array.from({ length: 7 }, (_, index) => ({
  type: "lwwregister",
  key: `large/${index}`,
  value: createHash("sha256").update(String(index)).digest("hex").repeat(900),
}));

/** @returns {any} */
export function readJson(/** @type {string} */ fixture, /** @type {string} */ name) {
  return parse(readFileSync(join(fixture, name), "utf8"), {});
}

/** @returns {any[]} */
export function readLines(/** @type {string} */ fixture, /** @type {string} */ name) {
  const lines = readFileSync(join(fixture, name), "utf8").trimEnd().split("\n");
  return lines.map((line) => parse(line, {}));
}

/** Sends a request, checks its response, and returns the body. Retries the temporary errors. */
export async function check(/** @type {string} */ url, /** @type {Call} */ call) {
  const { request, body, idempotency_key: key, is_retry: isRetry, expect = {} } = call;
  const [method, target] = request.split(" ");
  const headers = { ...(key && { "idempotency-key": key }), ...(isRetry && { "dayfly-retry": "true" }) };
  const { status, json } = await eventually(async () => {
    const response = await fetch(url + target, { method, headers, body: body && stringify(body) });
    const json = parse((await response.text()) || "{}", {});
    assert.ok(!["not_yet", "no_rights"].includes(json.error?.code), `${request}: ${json.error?.message}`);
    return { status: response.status, json };
  });
  const problem = `${stringify(call).slice(0, 200)} returned ${status} ${stringify(json).slice(0, 200)}`;
  assert.ok(status < 300 || expect.error, problem);
  delete json.error?.message;
  for (const [name, value] of Object.entries(expect)) assert.deepEqual(json[name] ?? null, value, problem);
  return json;
}
