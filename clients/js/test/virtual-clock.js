// Runs the client's timeouts and retries in virtual time.

import { setImmediate as nextTurn } from "node:timers/promises";
import { timing } from "../src/base/time.js";

class VirtualClock {
  #now = 0;
  #timers = new Set();
  now = () => this.#now;

  startTimer = (callback, ms) => {
    const timer = { at: this.#now + ms, callback };
    this.#timers.add(timer);
    return () => this.#timers.delete(timer);
  };

  /** Jumps from timer to timer until the promise has settled. */
  async run(promise) {
    let isSettled = false;
    const settled = Promise.allSettled([promise]).finally(() => (isSettled = true));
    for (await nextTurn(); !isSettled; await nextTurn()) {
      const [timer] = [...this.#timers].sort((one, other) => one.at - other.at);
      this.#timers.delete(timer);
      this.#now = timer.at;
      timer.callback();
    }
    return (await settled)[0];
  }
}

/** Replaces the client's clock until the test `t` ends. */
export function useVirtualClock(t) {
  const clock = new VirtualClock();
  t.mock.method(timing, "now", clock.now);
  t.mock.method(timing, "startTimer", clock.startTimer);
  return clock;
}
