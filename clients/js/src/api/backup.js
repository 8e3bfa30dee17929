// Imports the lines of an export. The replica checks them, in a dry run that precedes any write.

import { checkOptions } from "../base/error.js";
import { CALL_OPTIONS, query } from "../calls/transport.js";

/**
 * @typedef {import("../calls/transport.js").Transport} Transport
 * @typedef {import("../../index.js").ImportOptions} ImportOptions
 */

/** A batch of this many characters with plain values fits in one frame. */
const BATCH_LENGTH_MAX = 48 << 10;

/**
 * @param {Transport} transport
 * @param {Iterable<string> | AsyncIterable<string>} source
 * @param {ImportOptions} options
 * @returns {Promise<{imported: number, expired: number}>}
 */
export async function importLines(transport, source, options) {
  checkOptions(options, [...CALL_OPTIONS, "dryRun", "replace", "prefix", "partial"]);
  if (typeof source === "string") throw new TypeError("import takes an iterable of lines, not one string");
  const lines = await Array.fromAsync(source);
  if (lines.some((line) => typeof line !== "string")) throw new TypeError("each line of an export must be a string");
  const check = await sendAll(transport, lines, { ...options, dryRun: true });
  if (!options.dryRun) await sendAll(transport, check.first, options);
  const { imported, expired } = options.dryRun ? check : await sendAll(transport, lines, options);
  return { imported, expired };
}

/**
 * The batches depend only on the lines and the frame size, so replicas recognize a repeated import.
 * In the result, `first` has the lines that must be imported before all others.
 * @param {Transport} transport
 * @param {string[]} lines
 * @param {ImportOptions} options
 */
async function sendAll(transport, lines, options) {
  const { dryRun = false, partial, replace, prefix } = options;
  const totals = { imported: 0, expired: 0, bytes: 0, first: /** @type {string[]} */ ([]) };
  // In a dry run, an empty batch marks the end of the file.
  for (let start = 0, length = BATCH_LENGTH_MAX, after = ""; start < lines.length + Number(dryRun);) {
    const [body, whole] = [batchAt(lines, start, length), dryRun && !partial];
    const path = `/v1/import${query({ dry_run: dryRun, whole, replace, prefix, after, earlier_bytes: totals.bytes })}`;
    try {
      const { json } = await transport.send({ method: "POST", path, body, write: !dryRun }, options);
      for (const name of /** @type {const} */ (["imported", "expired", "bytes"])) totals[name] += json[name] ?? 0;
      totals.first.push(...(json.first ?? []));
      [start, after] = [start + Math.max(body.length, 1), json.next];
      length = Math.min(length + (length >> 4) + 1, BATCH_LENGTH_MAX);
    } catch (/** @type {any} */ error) {
      if (error.code === "body_too_large") error.message = `line ${start + 1} is too long for an export`;
      if (error.status !== 413 || body.length <= 1) throw error;
      length >>= 1;
    }
  }
  return totals;
}

/** Returns the lines from `start` that fit in `length`, or one longer line. */
function batchAt(/** @type {string[]} */ lines, /** @type {number} */ start, /** @type {number} */ length) {
  let end = start;
  while (end < lines.length && (length -= lines[end].length + 1) >= 0) end++;
  return lines.slice(start, Math.max(end, start + 1));
}
