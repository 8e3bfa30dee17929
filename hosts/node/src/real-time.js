// Timers and a monotonic clock that keep running while an application's test uses fake timers.

import timers from "node:timers";
import { scheduler } from "node:timers/promises";

// Fake timers also replace the exports of node:timers, so these are copied while they are real.
const { clearTimeout, setImmediate, setTimeout } = timers;
/** Whether fakes were installed before this module was loaded. They miss the scheduler's class. */
const ARE_FAKE = [setImmediate, setTimeout].some(
  (start) => "clock" in start || !(Symbol.for("nodejs.util.promisify.custom") in start),
);

/** Unlike `performance.now` and `process.hrtime`, fake timers leave `process.uptime` alone. */
export function steadyMs() {
  return process.uptime() * 1000;
}

/**
 * Starts a timer, and returns a function that cancels it.
 * @param {() => void} callback
 * @param {number} ms
 * @param {boolean} ref Whether the timer keeps the process alive.
 */
export function startTimer(callback, ms, ref = true) {
  if (ARE_FAKE) {
    const stop = new AbortController();
    const { wait = scheduler.wait } = Object.getPrototypeOf(scheduler);
    wait.call(scheduler, ms, { signal: stop.signal, ref }).then(callback, () => {});
    return () => stop.abort();
  }
  const timer = setTimeout(callback, ms);
  if (!ref) timer.unref();
  return () => clearTimeout(timer);
}

/** Calls back after the I/O that is ready. */
export function onNextTurn(/** @type {() => void} */ callback) {
  if (ARE_FAKE) scheduler.yield().then(callback);
  else setImmediate(callback);
}

/** @returns {Promise<void>} */
export function nextTurn() {
  return new Promise(onNextTurn);
}
