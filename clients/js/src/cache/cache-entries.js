// How a cache's values fit into the database: large ones are compressed, and many are sent in
// batches.

import { DayflyError } from "../base/error.js";
import { stringify } from "../base/json.js";
import { builtinModule } from "../base/platform.js";

/** The size limit of a value. */
const VALUE_BYTES_MAX = 65_536;
/** A batch must fit in one frame. A larger entry is sent alone. */
const BATCH_BYTES = 32 << 10;
const BATCH_OPERATIONS = 250;
/** Bounds the time spent on a value that compresses very well. */
const UNCOMPRESSED_BYTES_MAX = 4 << 20;
/** An edge runtime has only streams, which cost several times as much. */
const zlib = builtinModule("zlib");

/** @typedef {{key?: string, value?: any, deflated?: string}} Stored `key` is present if the register's name is a hash. */

export const byteLength = (/** @type {unknown} */ value) => new TextEncoder().encode(stringify(value)).length;

/**
 * Rejects with `payload_too_large` if the value does not fit even when it is compressed.
 * @returns {Promise<Stored>}
 */
export async function pack(/** @type {Stored} */ { value, ...rest }) {
  if (typeof value === "string" && value.length > UNCOMPRESSED_BYTES_MAX) throw tooLarge();
  const json = new TextEncoder().encode(stringify(value));
  if (json.length + byteLength({ ...rest, value: 0 }) - 1 <= VALUE_BYTES_MAX) return { ...rest, value };
  if (json.length > UNCOMPRESSED_BYTES_MAX) throw tooLarge();
  // Base 64 takes four characters for three bytes.
  const bytesMax = Math.floor((VALUE_BYTES_MAX - byteLength({ ...rest, deflated: "" })) / 4) * 3;
  const deflated = await deflate(json, bytesMax).catch(() => undefined);
  if (!deflated || deflated.length > bytesMax) throw tooLarge();
  return { ...rest, deflated: deflated.toBase64() };
}

/** @returns {Promise<Uint8Array>} May reject early if the result would exceed the limit. */
async function deflate(/** @type {Uint8Array<ArrayBuffer>} */ bytes, /** @type {number} */ maxOutputLength) {
  if (zlib) return zlib.deflateSync(bytes, { maxOutputLength });
  // Spin's engine lacks `Response.bytes`.
  return new Uint8Array(await transform(bytes, new CompressionStream("deflate")).arrayBuffer());
}

function transform(/** @type {Uint8Array<ArrayBuffer>} */ bytes, /** @type {GenericTransformStream} */ stream) {
  return new Response(new Blob([bytes]).stream().pipeThrough(stream));
}

function tooLarge() {
  const message = "a cache entry may take 4 MiB, and must compress to 48 KiB; cache it in smaller parts";
  return new DayflyError("payload_too_large", message, { status: 413 });
}

export async function unpack(/** @type {Stored | null | undefined} */ stored) {
  if (stored?.deflated === undefined) return stored?.value;
  const bytes = Uint8Array.fromBase64(stored.deflated);
  return zlib ? JSON.parse(zlib.inflateSync(bytes)) : transform(bytes, new DecompressionStream("deflate")).json();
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
