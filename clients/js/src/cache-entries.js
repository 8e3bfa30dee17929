// How a cache's values fit into the database: large ones are compressed, and a cache that has
// outgrown its share evicts entries.

import { stringify } from "./json.js";

/** The size limit of a value. */
const VALUE_BYTES_MAX = 65_536;
/** A batch must fit in one frame. A larger entry is sent alone. */
const BATCH_BYTES = 32 << 10;
const BATCH_OPERATIONS = 250;
/** One eviction looks at up to this many pages of keys, and deletes from the first that allows it. */
const EVICTION_PAGES = 10;

/** @typedef {{key?: string, value?: any, deflated?: string}} Stored `key` is present if the register's name is a hash. */

const byteLength = (/** @type {unknown} */ value) => new TextEncoder().encode(stringify(value)).length;

/** @returns {Promise<Stored>} */
export async function pack(/** @type {Stored} */ { value, ...rest }) {
  if (byteLength({ ...rest, value }) <= VALUE_BYTES_MAX) return { ...rest, value };
  const stream = new Blob([stringify(value)]).stream().pipeThrough(new CompressionStream("deflate"));
  const bytes = new Uint8Array(await new Response(stream).arrayBuffer());
  return { ...rest, deflated: btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join("")) };
}

export async function unpack(/** @type {Stored | null | undefined} */ stored) {
  if (stored?.deflated === undefined) return stored?.value;
  const bytes = Uint8Array.from(atob(stored.deflated), (character) => character.charCodeAt(0));
  return new Response(new Blob([bytes]).stream().pipeThrough(new DecompressionStream("deflate"))).json();
}

/**
 * Divides operations into batches.
 * @template T
 * @param {T[]} operations
 */
export function* inBatches(operations) {
  let [batch, total] = [/** @type {T[]} */ ([]), 0];
  for (const operation of operations) {
    const bytes = byteLength(operation);
    if (batch.length === BATCH_OPERATIONS || (batch.length > 0 && total + bytes > BATCH_BYTES)) {
      yield batch;
      [batch, total] = [[], 0];
    }
    batch.push(operation);
    total += bytes;
  }
  if (batch.length > 0) yield batch;
}

/** Selects the entries to evict, by going round the keys. One without a TTL is never selected. */
export class EvictionCursor {
  /** @type {string | undefined} */
  #after;

  /**
   * @param {import("../index.js").Dayfly} db
   * @param {string} prefix
   * @param {import("../index.js").ReadOptions} options
   */
  async next(db, prefix, options) {
    for (let count = 0; count < EVICTION_PAGES; count++) {
      const isFirst = this.#after === undefined;
      const { keys, next } = await db.keyPage({ prefix, after: this.#after, details: true }, options);
      this.#after = next;
      const expiring = keys.filter((it) => it.type === "lwwregister" && it.expires_at !== undefined);
      if (expiring.length > 0 || (isFirst && !next)) return expiring.map(({ key }) => key);
    }
    return [];
  }
}
