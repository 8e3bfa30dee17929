// Timers and a clock that keep running while an application's test uses fake timers. In Cloudflare's
// Vitest integration, the test and the Durable Object share their globals.

/** Whether fakes were installed before this module was loaded. They miss `scheduler` and `File`. */
const ARE_FAKE = "clock" in setTimeout;
const [realSetTimeout, realClearTimeout] = [setTimeout.bind(globalThis), clearTimeout.bind(globalThis)];

/** Returns the Unix milliseconds. On Cloudflare, they advance only at I/O. */
export const realNow = ARE_FAKE || "clock" in Date ? () => new File([], "").lastModified : Date.now;

/** Starts a timer, and returns a function that cancels it. */
export function startTimer(/** @type {() => void} */ callback, /** @type {number} */ ms) {
  if (ARE_FAKE) {
    const stop = new AbortController();
    scheduler.wait(ms, { signal: stop.signal }).then(callback, () => {});
    return () => stop.abort();
  }
  const timer = realSetTimeout(callback, ms);
  return () => realClearTimeout(timer);
}

/** @returns {Promise<void>} */
export function sleep(/** @type {number} */ ms) {
  return new Promise((resolve) => startTimer(resolve, ms));
}
