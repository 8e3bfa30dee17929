import { DayflyError } from "../base/error.js";
import { timedOut, timing } from "../base/time.js";

/**
 * Replicas send a keep-alive every 15 seconds, so a longer silence means that the replica is frozen
 * or unreachable.
 */
export const SILENCE_MS = 20_000;

/**
 * One watch or `until`: the mailbox between its consumer and the connection that serves it. It
 * holds only the latest value, so a slow consumer delays no one and uses bounded memory.
 */
export class Subscription {
  /** The ETag of the latest value, without quotes. Empty before the first value. */
  etag = "";
  isClosed = false;
  onClose = () => {};
  /** Called when the consumer starts to wait. */
  onDemand = () => {};
  /** @type {object | undefined} */
  #body;
  /** @type {unknown[]} */
  #errors = [];
  /** @type {{resolve: (body?: any) => void, reject: (error: unknown) => void}[]} */
  #waiters = [];

  /**
   * @param {string} path
   * @param {{deadlineMs: number, timeoutMs: number, silenceMs?: number, onRetry?: (error: DayflyError) => void}} options
   * @param {boolean} isUntil
   */
  constructor(path, options, isUntil) {
    this.path = path;
    this.isUntil = isUntil;
    this.deadlineMs = options.deadlineMs;
    this.onRetry = options.onRetry;
    this.silenceMs = isUntil ? options.timeoutMs : (options.silenceMs ?? SILENCE_MS);
    this.began = timing.now();
  }

  get isWaiting() {
    return this.#waiters.length > 0;
  }

  /** The time left for an `until`, or the time that a watch may take to connect. */
  get leftMs() {
    return Math.max(1, this.deadlineMs - (this.isUntil ? timing.now() - this.began : 0));
  }

  /**
   * Resolves to the next response body, or to undefined after `close`.
   * @returns {Promise<any>}
   */
  take() {
    return new Promise((resolve, reject) => {
      this.#waiters.push({ resolve, reject });
      this.#settle();
      if (this.isWaiting) this.onDemand();
    });
  }

  deliver(/** @type {string} */ etag, /** @type {object} */ body) {
    if (this.isClosed || (etag !== "" && etag === this.etag)) return;
    [this.etag, this.#body] = [etag, body];
    if (this.isUntil) this.#end();
    else this.#settle();
  }

  /** Drops the latest value, so that the next connection sends the current one. */
  reset() {
    [this.etag, this.#body] = ["", undefined];
    return this;
  }

  /** Ends the subscription. The consumer receives any pending value, and then the error. */
  fail(/** @type {unknown} */ error) {
    if (this.isClosed) return;
    this.#errors = [error];
    this.#end();
  }

  /** Fails at the deadline, with the connection's latest error if there is one. */
  expire(/** @type {unknown} */ error) {
    const unreached = new DayflyError("not_yet", "the value did not reach the goal before the deadline", {
      status: 503,
    });
    this.fail(error ?? (this.isUntil ? unreached : timedOut(this.deadlineMs)));
  }

  close() {
    [this.#body, this.#errors] = [undefined, []];
    if (!this.isClosed) this.#end();
  }

  #end() {
    this.isClosed = true;
    this.onClose();
    this.#settle();
  }

  #settle() {
    while (this.isWaiting && (this.#body || this.isClosed)) {
      const waiter = this.#waiters.shift();
      if (!this.#body && this.#errors.length > 0) waiter?.reject(this.#errors.pop());
      else waiter?.resolve(this.#body);
      this.#body = undefined;
    }
  }
}
