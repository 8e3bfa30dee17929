// Reads bodies within the memory of an isolate.

import { Buffer } from "node:buffer";
import { startTimer } from "./real-time.js";

const ARRIVAL_MS = 120_000;

export class BusyError extends Error {}

/** Limits the memory of the request bodies that are still arriving. */
export class BodyBudget {
  #bytesMax;
  /** @type {Set<BodyReader>} */
  #readers = new Set();

  constructor(/** @type {number} */ bytesMax) {
    this.#bytesMax = bytesMax;
  }

  /** Like `readUpTo`, but throws a `BusyError` if other requests need the memory. */
  async read(/** @type {Request} */ { body }, /** @type {number} */ limit) {
    if (!body) return new Uint8Array();
    const reader = new BodyReader(body);
    this.#readers.add(reader);
    return reader.read(limit, () => this.#enforce()).finally(() => this.#readers.delete(reader));
  }

  /** Drops the largest body, so that stalled uploads cannot keep ordinary writes out. */
  #enforce() {
    const readers = [...this.#readers];
    if (readers.reduce((sum, { length }) => sum + length, 0) <= this.#bytesMax) return;
    const largest = readers.reduce((one, other) => (other.length > one.length ? other : one));
    this.#readers.delete(largest);
    largest.fail(new BusyError("too many large requests are in progress"));
  }
}

/**
 * Returns the first `limit` bytes of a body.
 * @param {import("./messages.js").Reply["body"] | null} body
 * @param {number} limit
 */
export async function readUpTo(body, limit) {
  if (body instanceof Uint8Array) return body;
  return body === null || typeof body === "string" ? Buffer.from(body ?? "") : new BodyReader(body).read(limit);
}

class BodyReader {
  length = 0;
  #reader;
  /** @type {Error | undefined} */
  #error;

  constructor(/** @type {ReadableStream<Uint8Array>} */ body) {
    this.#reader = body.getReader();
  }

  async read(/** @type {number} */ limit, onChunk = () => {}) {
    const chunks = [];
    const cancelTimer = startTimer(
      () => this.fail(new Error(`the body did not arrive within ${ARRIVAL_MS} ms`)),
      ARRIVAL_MS,
    );
    try {
      while (this.length < limit) {
        const { done, value } = await this.#reader.read();
        if (done) break;
        chunks.push(value);
        this.length += value.length;
        onChunk();
      }
    } catch (/** @type {any} */ error) {
      this.#error ??= error;
    }
    cancelTimer();
    this.#cancel();
    if (this.#error) throw this.#error;
    return Buffer.concat(chunks, Math.min(this.length, limit));
  }

  fail(/** @type {Error} */ error) {
    this.#error = error;
    this.#cancel();
  }

  #cancel() {
    this.#reader.cancel().catch(() => {});
  }
}
