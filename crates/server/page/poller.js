// Keeps a panel up to date. Only the open key uses a stream, because a browser allows only six
// connections per host across all tabs.

import { sleep } from "../client/base/time.js";
import { setText } from "./dom.js";
import { explain } from "./messages.js";

/**
 * @typedef {object} Job
 * @property {(signal: AbortSignal) => Promise<void>} load Reads and shows the panel's data.
 * @property {HTMLElement} error Shows why the last load failed.
 * @property {() => number | undefined} [intervalMs]
 */

const POLL_MS = 2000;

/** Waits, and then until the tab is visible. */
export async function pause(ms = POLL_MS) {
  await sleep(ms);
  if (document.hidden) await new Promise((resolve) => addEventListener("visibilitychange", resolve, { once: true }));
}

export class Poller {
  #job;
  #running = new AbortController();
  #ending;

  constructor(/** @type {Job} */ job, /** @type {AbortSignal} */ ending) {
    this.#job = job;
    this.#ending = ending;
    ending.addEventListener("abort", () => this.#running.abort());
  }

  /** Cancels the load in progress, and starts another at once. */
  refresh() {
    this.#running.abort();
    if (this.#ending.aborted) return;
    this.#running = new AbortController();
    setText(this.#job.error, "");
    void this.#run(this.#running.signal);
  }

  async #run(/** @type {AbortSignal} */ signal) {
    const { load, error, intervalMs } = this.#job;
    for (; !signal.aborted; await pause(intervalMs?.())) {
      const problem = await load(signal).then(() => "", explain);
      if (!signal.aborted) setText(error, problem);
    }
  }
}
