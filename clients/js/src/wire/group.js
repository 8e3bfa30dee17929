// The calls that share one request, and one timer.

import { aborted, timedOut, TIMER_MAX_MS, timing } from "../base/time.js";
import { FRESH_HEADER } from "../calls/fresh.js";
import { Cancellation } from "./http.js";

/**
 * @typedef {import("../calls/cluster.js").Call} Call
 * @typedef {import("./http.js").Reply} Reply
 *
 * @typedef {object} Dispatch One attempt at a call.
 * @property {string} url
 * @property {Call} call
 * @property {number} began
 * @property {number} limitMs
 * @property {number} seconds How long the replica may delay its response.
 * @property {AbortSignal} [signal]
 */

/**
 * @typedef {object} Member An attempt in a group.
 * @property {Dispatch} dispatch
 * @property {(reply: Reply | undefined) => void} resolve
 * @property {(error: unknown) => void} reject
 */

const CALLS_MAX = 128;
/** The writes of a group must fit in one frame of the default size. */
const LENGTH_MAX = 24_000;
/**
 * The calls that follow others on their key may exceed these limits, since they would otherwise
 * wait for a round trip. A server of 0.3.0 takes fewer calls, and no mixed groups.
 */
const [MIXED_CALLS_MAX, UNMIXED_CALLS_MAX] = [1024, 256];
/** Half of nginx's default limit for a request body. */
const FOLLOWERS_LENGTH_MAX = 512 << 10;

export class Group {
  /** @type {Set<Member>} Those that still wait. */
  members = new Set();
  /** @type {Call | undefined} Its first write, whose confirmation it gets. */
  write;
  hasReads = false;
  /** An estimate of its size, from its paths and bodies. */
  #length = 0;
  /** Takes effect once no member waits for the response. */
  cancellation = new Cancellation();
  /** @type {(() => void) | undefined} Present while it lingers. Sends it now. */
  hurry;
  stopTimer = () => {};

  /**
   * @param {Dispatch} first
   * @param {string} headers See `sharedHeaders`.
   */
  constructor(first, headers) {
    this.first = first;
    this.headers = headers;
    this.seconds = first.seconds;
  }

  /** Returns whether it takes a call that is not behind any of its members. */
  accepts(/** @type {Dispatch} */ dispatch, /** @type {string} */ headers) {
    const [first, { call }] = [this.first.call, dispatch];
    return (
      this.members.size < CALLS_MAX &&
      this.#length + lengthOf(call) <= LENGTH_MAX &&
      // Only decrements of bounded counters may have to wait for a counter lease.
      first.lane === call.lane &&
      first.write === call.write &&
      first.lingers === call.lingers &&
      this.seconds === dispatch.seconds &&
      first.acceptIncomplete === call.acceptIncomplete &&
      first.headers.get(FRESH_HEADER) === call.headers.get(FRESH_HEADER) &&
      // Writes may follow a queued read, and would delay the other reads.
      (call.write || first.isQueued === call.isQueued) &&
      this.#sharesHeaders(dispatch, headers)
    );
  }

  acceptsFollower(/** @type {Dispatch} */ dispatch, /** @type {string} */ headers) {
    const { write, isQueued } = this.first.call;
    const callsMax = this.write && this.hasReads ? MIXED_CALLS_MAX : UNMIXED_CALLS_MAX;
    const hasRoom = this.members.size < callsMax && this.#length + lengthOf(dispatch.call) <= FOLLOWERS_LENGTH_MAX;
    return Boolean(write || isQueued) && hasRoom && this.#sharesHeaders(dispatch, headers);
  }

  #sharesHeaders(/** @type {Dispatch} */ { url, call }, /** @type {string} */ headers) {
    const { first, write } = this;
    return (
      this.headers === headers &&
      first.url === url &&
      // The session token of an urgent call may lack some writes.
      first.call.isUrgent === call.isUrgent &&
      (call.write ? !write || suits(write, call) : first.call.write || first.call.outage === call.outage)
    );
  }

  /**
   * Resolves to the call's part of the response, or to undefined if it was not applied and must be
   * sent again.
   * @returns {Promise<Reply | undefined>}
   */
  add(/** @type {Dispatch} */ dispatch) {
    const { call, seconds, signal } = dispatch;
    this.#length += lengthOf(call);
    this.seconds = Math.max(this.seconds, seconds);
    if (call.write) this.write ??= call;
    else this.hasReads = true;
    const { promise, resolve, reject } = Promise.withResolvers();
    const member = { dispatch, resolve, reject };
    this.members.add(member);
    if (!signal) return promise;
    const abort = () => this.#drop(member, aborted(signal));
    signal.addEventListener("abort", abort);
    return promise.finally(() => signal.removeEventListener("abort", abort));
  }

  /** Sets the timer to the earliest timeout. */
  startTimer() {
    const at = Math.min(...Array.from(this.members, endOf));
    this.stopTimer = timing.startTimer(() => this.#expire(at), Math.min(Math.max(1, at - timing.now()), TIMER_MAX_MS));
  }

  #expire(/** @type {number} */ at) {
    const now = Math.max(at, timing.now());
    for (const member of this.members) if (endOf(member) <= now) this.#drop(member, timedOut(member.dispatch.limitMs));
    if (this.members.size > 0) this.startTimer();
  }

  /** Fails a member, and cancels the request if no other is left. */
  #drop(/** @type {Member} */ member, /** @type {Error} */ error) {
    member.reject(error);
    this.members.delete(member);
    if (this.members.size > 0) return;
    this.stopTimer();
    this.cancellation.cancel();
  }
}

function endOf(/** @type {Member} */ { dispatch }) {
  return dispatch.began + dispatch.limitMs;
}

/** A frame repeats a key's name for its TTL and its idempotency record. */
function lengthOf(/** @type {Call} */ { path, body = "", write }) {
  return path.length * (write ? 2 : 1) + body.length;
}

/** Returns whether the confirmation of a group's first write also suits a later one. */
function suits(/** @type {Call} */ first, /** @type {Call} */ later) {
  // In an outage, a replica rejects only the writes with a key, and the others would overtake them.
  if (first.headers.has("idempotency-key") !== later.headers.has("idempotency-key")) return false;
  // A queued write would wait for the earlier ones anyway.
  const needsLess = later.isQueued && later.confirm === "best-effort" && first.confirm === undefined;
  return needsLess || (first.confirm === later.confirm && first.outage === later.outage);
}
