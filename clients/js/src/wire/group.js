// The calls that share one request, and one timer.

import { aborted, timedOut, TIMER_MAX_MS, timing } from "../base/time.js";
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

/** An attempt in a group. */
class Member {
  isSettled = false;
  /** @type {(reply: Reply | undefined) => void} */
  #resolve;
  /** @type {(error: unknown) => void} */
  #reject;
  /** @type {(() => void) | undefined} */
  onAbort;

  /**
   * @param {Dispatch} dispatch
   * @param {(reply: Reply | undefined) => void} resolve
   * @param {(error: unknown) => void} reject
   */
  constructor(dispatch, resolve, reject) {
    this.dispatch = dispatch;
    this.#resolve = resolve;
    this.#reject = reject;
  }

  get endsAt() {
    return this.dispatch.began + this.dispatch.limitMs;
  }

  resolve(/** @type {Reply | undefined} */ reply) {
    this.#settle();
    this.#resolve(reply);
  }

  reject(/** @type {unknown} */ error) {
    this.#settle();
    this.#reject(error);
  }

  #settle() {
    this.isSettled = true;
    if (this.onAbort) this.dispatch.signal?.removeEventListener("abort", this.onAbort);
  }
}

export class Group {
  /** @type {Member[]} */
  members = [];
  /** @type {Call | undefined} Its first write, whose confirmation it gets. */
  write;
  hasReads = false;
  /** An estimate of its size, from its paths and bodies. */
  length = 0;
  /** Takes effect once no member waits for the response. */
  cancellation = new Cancellation();
  /** @type {(() => void) | undefined} Present while it lingers. Sends it now. */
  hurry;
  #cancelTimer = () => {};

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
      // Only decrements of bounded counters may have to wait for a counter lease.
      first.lane === call.lane &&
      first.write === call.write &&
      first.lingers === call.lingers &&
      this.seconds === dispatch.seconds &&
      first.acceptIncomplete === call.acceptIncomplete &&
      // Writes may follow a queued read, and would delay the other reads.
      (call.write || first.isQueued === call.isQueued) &&
      this.#sharesHeaders(dispatch, headers)
    );
  }

  acceptsFollower(/** @type {Dispatch} */ dispatch, /** @type {string} */ headers) {
    const { write, isQueued } = this.first.call;
    return Boolean(write || isQueued) && this.#sharesHeaders(dispatch, headers);
  }

  #sharesHeaders(/** @type {Dispatch} */ { url, call }, /** @type {string} */ headers) {
    const { first, write } = this;
    return (
      this.headers === headers &&
      first.url === url &&
      // The session token of an urgent call may lack some writes.
      first.call.isUrgent === call.isUrgent &&
      (call.write ? !write || areConfirmedAlike(write, call) : first.call.write || first.call.outage === call.outage)
    );
  }

  /**
   * Resolves to the call's part of the response, or to undefined if it was not applied and must be
   * sent again.
   * @returns {Promise<Reply | undefined>}
   */
  add(/** @type {Dispatch} */ dispatch) {
    return new Promise((resolve, reject) => {
      const member = new Member(dispatch, resolve, reject);
      const { call, seconds, signal } = dispatch;
      this.members.push(member);
      this.seconds = Math.max(this.seconds, seconds);
      if (call.write) this.write ??= call;
      else this.hasReads = true;
      signal?.addEventListener("abort", (member.onAbort = () => this.#abort(member, signal)));
    });
  }

  /** Returns the members that still wait. */
  pending() {
    return this.members.filter((member) => !member.isSettled);
  }

  /** Sets the timer to the earliest timeout, or cancels the request if no member is left. */
  startTimer() {
    const at = this.pending().reduce((earliest, { endsAt }) => Math.min(earliest, endsAt), Infinity);
    this.#cancelTimer = timing.startTimer(
      () => this.#expire(at),
      Math.min(Math.max(1, at - timing.now()), TIMER_MAX_MS),
    );
  }

  stopTimer() {
    this.#cancelTimer();
  }

  #expire(/** @type {number} */ at) {
    const now = Math.max(at, timing.now());
    for (const member of this.pending()) if (member.endsAt <= now) member.reject(timedOut(member.dispatch.limitMs));
    if (!this.#cancelIfEmpty()) this.startTimer();
  }

  #abort(/** @type {Member} */ member, /** @type {AbortSignal} */ signal) {
    member.reject(aborted(signal));
    this.#cancelIfEmpty();
  }

  #cancelIfEmpty() {
    if (this.members.some((member) => !member.isSettled)) return false;
    this.stopTimer();
    this.cancellation.cancel();
    return true;
  }
}

function areConfirmedAlike(/** @type {Call} */ one, /** @type {Call} */ other) {
  // In an outage, a replica rejects only the writes with a key, and the others would overtake them.
  const hasKey = (/** @type {Call} */ { headers }) => headers.has("idempotency-key");
  return one.confirm === other.confirm && one.outage === other.outage && hasKey(one) === hasKey(other);
}
