import { DayflyError } from "./error.js";

/** `setTimeout` fires immediately for delays longer than this. */
export const TIMER_MAX_MS = 2 ** 31 - 1;

/** The source of timeouts. The embedded package installs one that ignores a test's fake timers. */
export const timing = {
  now: () => performance.now(),
  /** Starts a timer, and returns a function that cancels it. */
  startTimer(/** @type {() => void} */ callback, /** @type {number} */ ms) {
    const timer = setTimeout(callback, ms);
    return () => clearTimeout(timer);
  },
  /** Calls back after the I/O that is ready, or at once in a runtime that cannot wait for that. */
  onNextTurn(/** @type {() => void} */ callback) {
    const setImmediate = Reflect.get(globalThis, "setImmediate");
    if (setImmediate) setImmediate(callback);
    else Promise.resolve().then(callback);
  },
};

/** A timeout and an abort signal, which apply to one wait at a time until `clear`. */
export class Deadline {
  #signal;
  #cancelTimer;
  #interrupt;
  /** @type {DayflyError | undefined} */
  #error;
  /** @type {((error: DayflyError) => void) | undefined} */
  #reject;

  constructor(/** @type {number} */ ms, /** @type {AbortSignal | undefined} */ signal) {
    this.#signal = signal;
    this.#interrupt = () => {
      this.#error = signal?.aborted ? aborted(signal) : timedOut(ms);
      this.#reject?.(this.#error);
    };
    this.#cancelTimer = timing.startTimer(this.#interrupt, Math.min(ms, TIMER_MAX_MS));
    signal?.addEventListener("abort", this.#interrupt);
    if (signal?.aborted) this.#interrupt();
  }

  /**
   * Works like `new Promise(start)`, but rejects at the deadline.
   * @param {(resolve: (value: any) => void, reject: (error: unknown) => void) => void} start
   * @returns {Promise<any>}
   */
  wait(start) {
    return new Promise((resolve, reject) => {
      this.#reject = reject;
      if (this.#error) reject(this.#error);
      start(resolve, reject);
    });
  }

  /** Waits for a promise until the deadline, because some `fetch` implementations ignore their signal. */
  race(/** @type {unknown} */ promise) {
    return this.wait((resolve, reject) => Promise.resolve(promise).then(resolve, reject));
  }

  clear() {
    this.#cancelTimer();
    this.#signal?.removeEventListener("abort", this.#interrupt);
  }
}

/**
 * Applies a timeout and an abort signal to a promise.
 * @template T
 * @param {number} ms
 * @param {AbortSignal | undefined} signal
 * @param {T} promise
 * @returns {Promise<Awaited<T>>}
 */
export async function within(ms, signal, promise) {
  const deadline = new Deadline(ms, signal);
  try {
    return await deadline.race(promise);
  } finally {
    deadline.clear();
  }
}

export function timedOut(/** @type {number} */ ms) {
  return new DayflyError("timeout", `no response within ${Math.round(ms)} ms`);
}

/** Resolves after `ms`, or early and without an error if the signal aborts. */
export function sleep(/** @type {number} */ ms, /** @type {AbortSignal | undefined} */ signal = undefined) {
  return within(ms, signal, new Promise(() => {})).catch(() => {});
}

export function aborted(/** @type {AbortSignal | undefined} */ signal) {
  return new DayflyError("aborted", "the call was aborted", { cause: signal?.reason });
}
