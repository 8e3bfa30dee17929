// Imports the lines of an export. The replica checks them, in a dry run that precedes any write.

import { checkOptions } from "../base/error.js";
import { CALL_OPTIONS, query } from "../calls/transport.js";

/**
 * @typedef {import("../calls/transport.js").Transport} Transport
 * @typedef {import("../../index.js").ImportOptions} ImportOptions
 */

/** Most batches of this many characters fit in one frame. The others are halved. */
const BATCH_LENGTH = 16_384;

/**
 * @param {Transport} transport
 * @param {Iterable<string> | AsyncIterable<string>} source
 * @param {ImportOptions} options
 * @returns {Promise<{imported: number, expired: number}>}
 */
export async function importLines(transport, source, options) {
  checkOptions(options, [...CALL_OPTIONS, "dryRun", "replace", "prefix", "partial"]);
  if (typeof source === "string") throw new TypeError("import takes an iterable of lines, not one string");
  const lines = [];
  for await (const line of source) {
    if (typeof line !== "string") throw new TypeError("each line of an export must be a string");
    lines.push(line);
  }
  const check = await new ImportPass(transport, { ...options, dryRun: true }).run(lines);
  if (options.dryRun) return check.totals;
  await new ImportPass(transport, options).run(check.first);
  return (await new ImportPass(transport, options).run(lines)).totals;
}

/** One reading of the lines. */
class ImportPass {
  totals = { imported: 0, expired: 0 };
  /** @type {string[]} The lines that a dry run has found, and that must be imported before all others. */
  first = [];
  #transport;
  #options;
  #position = "";
  #sentLines = 0;
  /** What the lines of a dry run would add to the store so far. */
  #bytes = 0;

  constructor(/** @type {Transport} */ transport, /** @type {ImportOptions} */ options) {
    this.#transport = transport;
    this.#options = options;
  }

  async run(/** @type {string[]} */ lines) {
    for (const batch of batches(lines)) await this.#send(batch);
    // An empty batch marks the end of the file.
    if (this.#options.dryRun) await this.#send([]);
    return this;
  }

  /** @returns {Promise<void>} */
  async #send(/** @type {string[]} */ body) {
    const { dryRun = false, partial, replace, prefix } = this.#options;
    const state = { after: this.#position, earlier_bytes: this.#bytes };
    const path = `/v1/import${query({ dry_run: dryRun, whole: dryRun && !partial, replace, prefix, ...state })}`;
    try {
      const { json } = await this.#transport.send({ method: "POST", path, body, write: !dryRun }, this.#options);
      this.totals.imported += Number(json.imported);
      this.totals.expired += Number(json.expired);
      this.first.push(...(json.first ?? []));
      this.#position = json.next;
      this.#sentLines += body.length;
      this.#bytes += Number(json.bytes ?? 0);
    } catch (/** @type {any} */ error) {
      if (error.status === 413 && body.length > 1) {
        await this.#send(body.slice(0, Math.ceil(body.length / 2)));
        return this.#send(body.slice(Math.ceil(body.length / 2)));
      }
      if (error.code === "body_too_large") error.message = `line ${this.#sentLines + 1} is too long for an export`;
      throw error;
    }
  }
}

/**
 * The batches depend only on the lines, which lets replicas recognize those of a repeated import.
 */
function* batches(/** @type {string[]} */ lines) {
  let [start, length] = [0, 0];
  for (const [index, line] of lines.entries()) {
    if (length > 0 && length + line.length > BATCH_LENGTH) {
      yield lines.slice(start, index);
      [start, length] = [index, 0];
    }
    length += line.length + 1;
  }
  if (length > 0) yield lines.slice(start);
}
