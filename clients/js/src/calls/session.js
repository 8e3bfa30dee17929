// A session token is hex: 01, then a 16-byte writer id and a sequence number per writer, sorted by
// id. A number up to 250 is one byte. A larger one is fb, fc or fd, followed by 2, 4 or 8
// little-endian bytes.

import { bindMethods } from "../base/bind.js";

/** The server rejects session tokens with more writers than this. */
const WRITERS_MAX = 16;
export const EMPTY_TOKEN = "01";
const ENTRY = /(.{32})(fb.{4}|fc.{8}|fd.{16}|[^f].|f[\da])/y;

/** Tracks a client's writes. A replica must have applied them before it serves that client. */
export class Session {
  /** Sequence numbers by writer id, the most recently used last. */
  #writers = new Map();
  /** The replica that acknowledged a writer's last write; absent for imported tokens. */
  #replicas = new Map();
  /** The cached encoding of `#writers`, which every request needs; empty after a change. */
  #encoded = "";
  /** A session token in an unknown (newer) format, which only the server can merge. */
  opaque = "";
  /**
   * Sequence numbers by writer id that urgent calls no longer wait for.
   * @type {Map<string, bigint>}
   */
  #waived = new Map();
  /** The latest token that a replica returned, unless the session has changed since. */
  #joined = "";

  constructor() {
    bindMethods(this);
  }

  export() {
    return this._token();
  }

  /** Unlike `export`, this method is not bound, so a cached read can inline it. */
  _token() {
    return this.opaque || (this.#writers.size > 0 ? (this.#encoded ||= encode(this.#writers)) : "");
  }

  /** Returns the token for urgent calls. */
  _urgentToken() {
    if (this.opaque || this.#waived.size === 0) return this._token();
    const writers = [...this.#writers].filter(([id, number]) => this.#waived.get(id) !== number);
    return writers.length > 0 ? encode(writers) : "";
  }

  /** Stops urgent calls from waiting for a token's writes. Other calls still report their loss. */
  _waive(/** @type {string} */ token) {
    for (const [id, number] of decode(token) ?? []) if (this.#writers.get(id) === number) this.#waived.set(id, number);
  }

  import(/** @type {string} */ token) {
    this._join(token, undefined);
  }

  clear() {
    for (const id of this.#writers.keys()) this.#forget(id);
    this.opaque = this.#joined = "";
  }

  /** @param {string | undefined} replica */
  _join(/** @type {string} */ token, replica) {
    // All writes of a group return the same token.
    if (token === this.#joined) return;
    if (typeof token !== "string" || !/^[!-~]{0,4096}$/.test(token)) {
      throw new TypeError("a session must be a string from session.export()");
    }
    if (token === "") return;
    const writers = decode(token);
    this.opaque = writers ? "" : token;
    let isWhole = writers !== undefined;
    for (const [id, number] of writers ?? []) {
      const before = this.#writers.get(id) ?? 0n;
      this.#writers.delete(id);
      this.#writers.set(id, number > before ? number : before);
      if (number > before) this.#replicas.delete(id);
      if (number >= before && replica) this.#replicas.set(id, replica);
      isWhole &&= number >= before;
    }
    // A replica's token usually includes the one that it received, and saves encoding the next.
    this.#encoded = isWhole && writers?.size === this.#writers.size ? token : "";
    for (const id of this.#writers.keys()) if (this.#writers.size > WRITERS_MAX) this.#forget(id);
    this.#joined = replica ? token : "";
  }

  /**
   * Splits the token by writer, and maps each part to the replica that acknowledged it, if known.
   * @returns {Map<string, string | undefined>}
   */
  _origins() {
    if (this.opaque) return new Map([[this.opaque, undefined]]);
    return new Map([...this.#writers].map(([id, number]) => [encode([[id, number]]), this.#replicas.get(id)]));
  }

  /** Stops waiting for these parts of a token. Returns whether the session had any of them. */
  _discard(/** @type {Iterable<string>} */ parts) {
    const before = this.export();
    for (const part of parts) {
      if (part === this.opaque) this.clear();
      for (const [id, number] of decode(part) ?? []) if (this.#writers.get(id) === number) this.#forget(id);
    }
    return this.export() !== before;
  }

  #forget(/** @type {string} */ id) {
    this.#encoded = this.#joined = "";
    this.#writers.delete(id);
    this.#replicas.delete(id);
    this.#waived.delete(id);
  }
}

function decode(/** @type {string} */ token) {
  if (!/^01[\da-f]*$/.test(token)) return undefined;
  const writers = new Map();
  let previous = "";
  for (ENTRY.lastIndex = 2; ENTRY.lastIndex < token.length;) {
    const [, id, text] = ENTRY.exec(token) ?? [];
    if (id === undefined || id <= previous || writers.size === WRITERS_MAX) return undefined;
    const number = BigInt(`0x${reverseBytes(text.slice(2) || text)}`);
    if (number === 0n || encodeNumber(number) !== text) return undefined;
    writers.set((previous = id), number);
  }
  return writers;
}

function encode(/** @type {Iterable<[string, bigint]>} */ writers) {
  const entries = [...writers].map(([id, number]) => id + encodeNumber(number));
  return `01${entries.sort().join("")}`;
}

function encodeNumber(/** @type {bigint} */ n) {
  const [mark, digits] = n <= 250 ? ["", 2] : n < 2 ** 16 ? ["fb", 4] : n < 2 ** 32 ? ["fc", 8] : ["fd", 16];
  return mark + reverseBytes(n.toString(16).padStart(digits, "0"));
}

function reverseBytes(/** @type {string} */ hex) {
  let reversed = "";
  for (let at = 0; at < hex.length; at += 2) reversed = hex.slice(at, at + 2) + reversed;
  return reversed;
}
