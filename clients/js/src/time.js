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
};

/**
 * Applies a timeout and an abort signal to a promise. Races them because some `fetch`
 * implementations ignore their signal.
 */
export function within(ms, signal, promise) {
  return new Promise((resolve, reject) => {
    const finish = (/** @type {(outcome: any) => void} */ settle, /** @type {unknown} */ outcome) => {
      cancelTimer();
      signal?.removeEventListener("abort", abort);
      settle(outcome);
    };
    const expire = () => finish(reject, new DayflyError("timeout", `no response within ${Math.round(ms)} ms`));
    const abort = () => finish(reject, aborted(signal));
    const cancelTimer = timing.startTimer(expire, Math.min(ms, TIMER_MAX_MS));
    signal?.addEventListener("abort", abort);
    if (signal?.aborted) abort();
    Promise.resolve(promise).then(
      (value) => finish(resolve, value),
      (error) => finish(reject, error),
    );
  });
}

/** Resolves after `ms`, or early and without an error if the signal aborts. */
export function sleep(ms, signal) {
  return within(ms, signal, new Promise(() => {})).catch(() => {});
}

export function aborted(signal) {
  return new DayflyError("aborted", "the call was aborted", { cause: signal.reason });
}

/**
 * Returns an AbortController, or a substitute for `within` in an embedded engine that has none.
 * @returns {AbortController}
 */
export function abortController() {
  if (globalThis.AbortController) return new AbortController();
  const listeners = new Set();
  /** @type {any} */
  const signal = {
    addEventListener: (_, listener) => listeners.add(listener),
    removeEventListener: (_, listener) => listeners.delete(listener),
  };
  const abort = () => {
    signal.aborted = true;
    listeners.forEach((listener) => listener());
  };
  return { signal, abort };
}
