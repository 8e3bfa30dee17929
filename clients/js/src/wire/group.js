// The calls that share one request, and one timer.

import { aborted, timedOut, TIMER_MAX_MS, timing } from "../base/time.js";
import { Cancellation } from "./http.js";

/**
 * @typedef {import("./http.js").Reply} Reply
 *
 * @typedef {object} Dispatch One attempt at a call.
 * @property {string} url
 * @property {import("../calls/cluster.js").Call} call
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
  /** The length of its paths and bodies. */
  length = 0;
  /** Takes effect once no member waits for the response. */
  cancellation = new Cancellation();
  #cancelTimer = () => {};

  /**
   * @param {Dispatch} first
   * @param {string} headers See `sharedHeaders`.
   */
  constructor(first, headers) {
    this.first = first;
    this.headers = headers;
  }

  accepts(/** @type {Dispatch} */ { url, seconds, call }, /** @type {string} */ headers) {
    const { first } = this;
    return (
      this.headers === headers &&
      first.url === url &&
      first.seconds === seconds &&
      first.call.write === call.write &&
      first.call.confirm === call.confirm &&
      first.call.outage === call.outage &&
      first.call.acceptIncomplete === call.acceptIncomplete &&
      // The session token of an urgent call may lack some writes.
      first.call.isUrgent === call.isUrgent &&
      // An old cluster rejects only the writes with a key, and the others would overtake them.
      first.call.headers.has("idempotency-key") === call.headers.has("idempotency-key")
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
      const { signal } = dispatch;
      this.members.push(member);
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
