import { checkOptions } from "../base/error.js";
import { CALL_OPTIONS, query } from "../calls/transport.js";

/** Most batches of this many characters fit in one frame. The others are halved. */
const BATCH_LENGTH = 16_384;

/**
 * Sends the lines of an export in batches. The batches depend only on the lines, which lets
 * replicas recognize those of a repeated import.
 * @param {import("../calls/transport.js").Transport} transport
 * @param {Iterable<string> | AsyncIterable<string>} lines
 * @param {import("../../index.js").CallOptions & {dryRun?: boolean}} options
 * @returns {Promise<{imported: number, expired: number}>}
 */
export async function importLines(transport, lines, options) {
  checkOptions(options, [...CALL_OPTIONS, "dryRun"]);
  if (typeof lines === "string") throw new TypeError("import takes an iterable of lines, not one string");
  const totals = { imported: 0, expired: 0 };
  // A dry run must fit in the store as a whole. Earlier servers neither report nor accept a size.
  let earlierBytes = 0;

  /** @param {string[]} body */
  async function send(body) {
    const path = `/v1/import${query({ dry_run: Boolean(options.dryRun), earlier_bytes: earlierBytes || undefined })}`;
    try {
      const { json } = await transport.send({ method: "POST", path, body, write: !options.dryRun }, options);
      totals.imported += Number(json.imported);
      totals.expired += Number(json.expired);
      if (options.dryRun) earlierBytes += Number(json.bytes ?? 0);
    } catch (/** @type {any} */ error) {
      if (error.status !== 413 || body.length === 1) throw error;
      const half = Math.ceil(body.length / 2);
      await send(body.slice(0, half));
      await send(body.slice(half));
    }
  }

  /** @type {string[]} */
  const batch = [];
  let length = 0;
  for await (const line of lines) {
    if (typeof line !== "string") throw new TypeError("each line of an export must be a string");
    const text = line.trim();
    if (length > 0 && length + text.length > BATCH_LENGTH) {
      await send(batch.splice(0));
      length = 0;
    }
    if (text) batch.push(text);
    length += text.length;
  }
  if (length > 0) await send(batch);
  return totals;
}
