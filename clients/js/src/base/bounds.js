// Fits the ids and lifetimes that frameworks supply into the server's limits.

import { sha256 } from "./sha256.js";

const KEY_BYTES_MAX = 1024;
/** The longest TTL: 100 years. */
export const TTL_MAX_MS = 3_155_760_000_000;

/** Returns the key for an id, which is hashed if it is too long. The Python client does the same. */
export function keyFor(/** @type {string} */ prefix, /** @type {string} */ id) {
  const key = prefix + id;
  // A UTF-16 code unit takes at most three bytes.
  const fits = key.length * 3 <= KEY_BYTES_MAX || new TextEncoder().encode(key).length <= KEY_BYTES_MAX;
  return fits ? key : `${prefix}sha256:${sha256(id)}`;
}

/** Converts a lifetime to `expiresIn`. NaN, which results from a date out of range, is the maximum. */
export function ttlSeconds(/** @type {number} */ ms) {
  return (ms < TTL_MAX_MS ? Math.ceil(ms) : TTL_MAX_MS) / 1000;
}
