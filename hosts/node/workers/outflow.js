// Sends large bodies and events within the memory of an isolate. Clients with the same text share its
// bytes, and each has only one piece of them in transit.

import { realNow, sleep, startTimer } from "./real-time.js";

/**
 * @typedef {{text: string, bytes: Uint8Array, at: number, streams: Set<OutgoingStream>}} SharedBody
 * @typedef {{pause(isPaused: boolean): void, cancel(): void}} StreamSource
 */

const PIECE_BYTES = 8 << 10;
/** A smaller body is sent at once. */
const LARGE_LENGTH = 32 << 10;
/** No further response is made while the bodies in transit have this size. */
const HELD_BYTES_MAX = 4 << 20;
/** The clients of a body that is older than this then lose their connection, and ask again. */
const GRACE_MS = 1000;
export const FULL_RECHECK_MS = 5;
/** A stream is paused once this many bytes are unread. */
const UNREAD_MAX = 16 << 10;
/** A client that reads nothing for this long is dropped, so that the home can hibernate. */
const STALL_MS = 60_000;

export class Outflow {
  /** @type {Set<SharedBody>} Oldest first. */
  #held = new Set();
  #heldBytes = 0;
  /** @type {SharedBody | undefined} */
  #latest;

  /** Returns whether new responses must wait, even without the clients that are too slow. */
  isFull() {
    for (const body of this.#heldBytes >= HELD_BYTES_MAX ? this.#held : []) {
      if (this.#heldBytes < HELD_BYTES_MAX || realNow() < body.at + GRACE_MS) break;
      for (const stream of body.streams) stream.drop();
    }
    return this.#heldBytes >= HELD_BYTES_MAX;
  }

  async untilRoom() {
    while (this.isFull()) await sleep(FULL_RECHECK_MS);
  }

  /**
   * Replaces a large body by a stream.
   * @param {import("./messages.js").Reply} reply
   * @returns {import("./messages.js").Reply}
   */
  send(reply) {
    if (typeof reply.body !== "string" || reply.body.length < LARGE_LENGTH) return reply;
    const stream = new OutgoingStream(this, { pause() {}, cancel() {} });
    stream.write(reply.body);
    stream.end();
    return { ...reply, body: stream.readable };
  }

  hold(/** @type {string} */ text, /** @type {OutgoingStream} */ stream) {
    if (this.#latest?.text !== text || this.#latest.streams.has(stream)) {
      // Only the latest text is compared.
      if (this.#latest) this.#latest.text = "";
      const bytes = new TextEncoder().encode(text);
      // The next response waits for such a large one, so nothing could share it.
      this.#latest = { text: bytes.length < HELD_BYTES_MAX ? text : "", bytes, at: realNow(), streams: new Set() };
      this.#held.add(this.#latest);
      this.#heldBytes += this.#latest.bytes.length;
    }
    this.#latest.streams.add(stream);
    return this.#latest;
  }

  release(/** @type {SharedBody} */ body, /** @type {OutgoingStream} */ stream) {
    body.streams.delete(stream);
    if (body.streams.size > 0 || !this.#held.delete(body)) return;
    this.#heldBytes -= body.bytes.length;
    if (this.#latest === body) this.#latest = undefined;
  }
}

/** The body of a large response, or of one with server-sent events. */
export class OutgoingStream {
  #outflow;
  #writer;
  #source;
  /** @type {SharedBody[]} The first is being sent. */
  #queue = [];
  #unread = 0;
  #hasEnded = false;
  #cancelStall = () => {};

  constructor(/** @type {Outflow} */ outflow, /** @type {StreamSource} */ source) {
    const { readable, writable } = new IdentityTransformStream();
    this.readable = readable;
    this.#outflow = outflow;
    this.#writer = writable.getWriter();
    this.#source = source;
  }

  write(/** @type {string} */ text) {
    if (this.#hasEnded) return;
    const body = this.#outflow.hold(text, this);
    this.#addUnread(body.bytes.length);
    // A failed write is the only sign that the client has gone.
    if (this.#queue.push(body) === 1) this.#sendQueue().catch(() => this.drop());
  }

  end() {
    this.#hasEnded = true;
    if (this.#queue.length === 0) this.#writer.close().catch(() => {});
  }

  drop() {
    this.#hasEnded = true;
    this.#cancelStall();
    for (const body of this.#queue.splice(0)) this.#outflow.release(body, this);
    this.#writer.abort(new Error("the client reads too slowly")).catch(() => {});
    this.#source.cancel();
  }

  async #sendQueue() {
    for (let offset = 0; this.#queue.length > 0;) {
      this.#cancelStall = startTimer(() => this.drop(), STALL_MS);
      // A copy, so that a write that never ends does not keep the whole body.
      await this.#writer.write(this.#queue[0].bytes.slice(offset, (offset += PIECE_BYTES)));
      this.#cancelStall();
      if (this.#queue.length === 0) return;
      if (offset < this.#queue[0].bytes.length) continue;
      offset = 0;
      this.#finishFirst();
    }
    if (this.#hasEnded) await this.#writer.close();
  }

  #finishFirst() {
    const [body] = this.#queue.splice(0, 1);
    this.#outflow.release(body, this);
    this.#addUnread(-body.bytes.length);
  }

  #addUnread(/** @type {number} */ length) {
    const wasPaused = this.#unread > UNREAD_MAX;
    this.#unread += length;
    const isPaused = this.#unread > UNREAD_MAX;
    if (isPaused !== wasPaused) this.#source.pause(isPaused);
  }
}
