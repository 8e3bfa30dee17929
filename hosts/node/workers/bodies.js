// Reads bodies within the memory of an isolate.

import { Buffer } from "node:buffer";

/** The memory for all request bodies that are still arriving at one home. */
const BUFFERED_BYTES_MAX = 16 << 20;
const ARRIVAL_MS = 120_000;

export class BusyError extends Error {}

export class BodyBudget {
  #bufferedBytes = 0;

  /** Like `readUpTo`, but throws a `BusyError` if other requests have used up the memory. */
  async read(/** @type {Request} */ { body }, /** @type {number} */ limit) {
    let ownBytes = 0;
    try {
      return await readUpTo(body, limit, (bytes) => {
        ownBytes += bytes;
        this.#bufferedBytes += bytes;
        if (this.#bufferedBytes > BUFFERED_BYTES_MAX) throw new BusyError("too many large requests are in progress");
      });
    } finally {
      this.#bufferedBytes -= ownBytes;
    }
  }
}

/**
 * Returns the first `limit` bytes of a body.
 * @param {import("./messages.js").Reply["body"] | null} body
 * @param {number} limit
 * @param {(bytes: number) => void} [onChunk]
 * @returns {Promise<Uint8Array>}
 */
export async function readUpTo(body, limit, onChunk) {
  if (body instanceof Uint8Array) return body;
  if (body === null || typeof body === "string") return Buffer.from(body ?? "");
  const reader = body.getReader();
  const cancel = () => void reader.cancel().catch(() => {});
  /** @type {Uint8Array[]} */
  const chunks = [];
  let length = 0;
  let isLate = false;
  const timer = setTimeout(() => {
    isLate = true;
    cancel();
  }, ARRIVAL_MS);
  try {
    while (length < limit) {
      const { done, value } = await reader.read();
      if (isLate) throw new Error(`the body did not arrive within ${ARRIVAL_MS} ms`);
      if (done) break;
      chunks.push(value);
      length += value.length;
      onChunk?.(value.length);
    }
    return Buffer.concat(chunks, Math.min(length, limit));
  } finally {
    clearTimeout(timer);
    cancel();
  }
}
