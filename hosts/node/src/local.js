// Connects the client to the replica in its process (clients/js/src/wire/local.js).

import { DayflyError } from "../generated/client/src/base/error.js";
import { headerBlock } from "./header-block.js";
import { mayFreeze } from "./invocations.js";
import { ReadCache } from "./read-cache.js";
import { nextTurn, steadyMs } from "./real-time.js";

/** @typedef {import("./host.js").Host} Host */

/** The client's base URL. It appears only in error messages. */
export const LOCAL_URL = "http://embedded.invalid";
/** How long consecutive reads may keep the event loop from running. */
const TURN_MAX_MS = 5;
/** How many cached reads may skip that check, in case an application's test has stopped `Date`. */
const UNCHECKED_READS_MAX = 64;
/** A stream is paused once this many of its chunks are unread. */
const UNREAD_MAX = 16;
const NO_BODY = Buffer.alloc(0);

export class LocalReplica {
  /** @type {(isFailure: boolean) => void} */
  onClose = () => {};
  /** @type {(() => Promise<void> | undefined) | undefined} */
  whenIdle;
  #host;
  #cache;
  #isClosed = false;
  /**
   * When the first read of this turn of the event loop began, and a promise of the next turn.
   * @type {{began: number, next: Promise<void>} | undefined}
   */
  #turn;
  /** The wall-clock time at which a cached read last checked the turn, and the reads since then. */
  #turnCheckedAt = 0;
  #uncheckedReads = 0;

  constructor(/** @type {Host} */ host) {
    this.#host = host;
    this.#cache = new ReadCache(host, (path, sessionToken) => {
      const response = this.#readNow("GET", path, undefined, sessionToken);
      return response && !new HeaderBlock(response.headers).has("dayfly-complete") ? response : undefined;
    });
    this.mayFreeze = mayFreeze(host);
    host.flushCalls = () => this.flushCalls();
    host.once("stopped", () => this.close());
  }

  /** Waits for the writes that have been made. One may need several requests, or wait for others. */
  async flushCalls() {
    await nextTurn();
    await this.whenIdle?.();
  }

  /** Ends the watches and rejects further calls. */
  close() {
    this.#isClosed = true;
    this.onClose(this.#host.failure !== undefined);
  }

  timeLeftMs() {
    return this.#host.timeLeftMs();
  }

  closedError() {
    return this.#isClosed ? new DayflyError("closed", this.#host.failure ?? "the database is closed") : undefined;
  }

  /**
   * @param {string} method
   * @param {string} target
   * @param {string | undefined} body
   * @param {string} sessionToken
   */
  read(method, target, body, sessionToken) {
    const read = () => {
      const response = this.#isClosed ? undefined : this.#readNow(method, target, body, sessionToken);
      return response && { status: response.status, headers: new HeaderBlock(response.headers), body: response.body };
    };
    return this.#overdueTurn()?.then(read) ?? read();
  }

  /**
   * @param {string} path
   * @param {string} sessionToken
   * @param {{parse: (text: string) => any}} parser
   */
  cached(path, sessionToken, parser) {
    if (this.#isClosed) return undefined;
    // The cache needs the wall clock anyway. Until that ticks, skip the monotonic clock.
    const now = Date.now();
    if (now !== this.#turnCheckedAt || ++this.#uncheckedReads > UNCHECKED_READS_MAX) {
      if (this.#overdueTurn()) return undefined;
      this.#turnCheckedAt = now;
      this.#uncheckedReads = 0;
    }
    return this.#cache.get(path, sessionToken, parser, now);
  }

  /**
   * @param {string} method
   * @param {string} target
   * @param {string | undefined} body
   * @param {string} sessionToken
   */
  #readNow(method, target, body, sessionToken) {
    const headers =
      (sessionToken && `dayfly-after: ${sessionToken}\n`) + (body ? "content-type: application/json\n" : "");
    return this.#host.readNow(toRequest(method, target, headers, body));
  }

  /**
   * @param {import("../generated/client/src/wire/http.js").Request} request
   * @param {import("../generated/client/src/wire/http.js").Cancellation} cancellation
   * @returns {Promise<import("../generated/client/src/wire/http.js").Reply>}
   */
  async send({ method, path, headers, body }, cancellation) {
    const host = this.#host;
    const lines = headerBlock(headers);
    const reply = await new Promise((resolve, reject) => {
      /** @type {EventStream | undefined} */
      let stream;
      const id = host.request(toRequest(method, path, lines, body), {
        respond({ status, headers, body }, isStream) {
          if (isStream) stream = new EventStream(host, id, body);
          resolve({ status, headers: new HeaderBlock(headers), stream, text: body });
        },
        write: (text) => stream?.push(text),
        end: () => (stream ? stream.end() : reject(new Error("the replica stopped before it responded"))),
      });
      cancellation.onCancel = () => host.cancel(id);
    });
    await this.#overdueTurn();
    return reply;
  }

  /**
   * Returns a promise if the caller must let the event loop run. A loop that awaits only local
   * reads would otherwise block all timers and sockets, and never see another replica's write.
   */
  #overdueTurn() {
    const now = steadyMs();
    this.#turn ??= { began: now, next: nextTurn().then(() => (this.#turn = undefined)) };
    return now - this.#turn.began > TURN_MAX_MS ? this.#turn.next : undefined;
  }
}

/** @type {(method: string, target: string, headers: string, body?: string) => import("./host.js").Request} */
const toRequest = (method, target, headers, body) => {
  return { caller: "trusted", method, target, headers, body: body ? Buffer.from(body) : NO_BODY };
};

/** Looks up headers in lines of the form `name: value`. */
class HeaderBlock {
  #text;

  constructor(/** @type {string} */ text) {
    this.#text = text;
  }

  get(/** @type {string} */ name) {
    const text = this.#text;
    for (let at = text.indexOf(name); at >= 0; at = text.indexOf(name, at + 1)) {
      const end = at + name.length;
      if ((at === 0 || text[at - 1] === "\n") && text[end] === ":") return text.slice(end + 2, text.indexOf("\n", end));
    }
    return null;
  }

  has(/** @type {string} */ name) {
    return this.get(name) !== null;
  }
}

/** The subset of `ReadableStream` and its reader that the client uses. */
class EventStream {
  #host;
  #id;
  #unread;
  #hasEnded = false;
  #wake = () => {};

  constructor(/** @type {Host} */ host, /** @type {number} */ id, /** @type {string} */ first) {
    this.#host = host;
    this.#id = id;
    this.#unread = [first];
  }

  push(/** @type {string} */ text) {
    if (this.#unread.push(text) === UNREAD_MAX) this.#host.pauseStream(this.#id, true);
    this.#wake();
  }

  end() {
    this.#hasEnded = true;
    this.#wake();
  }

  getReader() {
    return this;
  }

  async read() {
    if (this.#unread.length === 0 && !this.#hasEnded) {
      await new Promise((resolve) => (this.#wake = () => resolve(undefined)));
    }
    const chunks = this.#unread.splice(0);
    if (chunks.length >= UNREAD_MAX) this.#host.pauseStream(this.#id, false);
    return { done: chunks.length === 0, value: Buffer.from(chunks.join("")) };
  }

  async cancel() {
    this.#host.cancel(this.#id);
    this.end();
  }
}
