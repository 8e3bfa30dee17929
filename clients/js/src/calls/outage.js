// A circuit breaker, so that pages do not wait for a database that is known to be down. The Python
// client has the same rules in `_outage.py`.

import { isEdgeRuntime } from "../base/platform.js";
import { sleep, timing } from "../base/time.js";

/** How long all URLs must have failed. A restart that is quicker causes no error. */
const OPEN_AFTER_MS = 1500;
/** Failures that are further apart do not belong to one outage, unless that is already known. */
const GAP_MS = 1000;
/** An outage is forgotten after this long without a failure. */
const MEMORY_MS = 10_000;
/** The least time between probes, and how long after a probe's start a call still waits for it. */
const PROBE_WAIT_MS = 100;
/** How long the call that starts a probe waits for it, if the probe cannot outlive its request. */
const OWN_PROBE_WAIT_MS = 1000;
export const PROBE_TIMEOUT_MS = 2000;

export class OutageDetector {
  #urlCount;
  /** @type {Set<string>} The URLs that have failed since any replica last responded. */
  #failed = new Set();
  #firstAt = 0;
  #lastAt = -Infinity;
  #probe = { began: -Infinity, isDone: true };
  /** @type {import("../base/error.js").DayflyError | undefined} The latest failure. */
  error;

  constructor(/** @type {string[]} */ urls) {
    this.#urlCount = new Set(urls).size;
  }

  get isKnown() {
    if (this.#failed.size < this.#urlCount) return false;
    return this.#lastAt - this.#firstAt >= OPEN_AFTER_MS && timing.now() - this.#lastAt < MEMORY_MS;
  }

  /** Records the result of an attempt. `error` is absent if it succeeded. */
  record(/** @type {string} */ url, /** @type {number} */ began, /** @type {any} */ error) {
    if (!isSilence(error)) return this.#failed.size > 0 ? this.#failed.clear() : undefined;
    if (began - this.#lastAt > GAP_MS && !this.isKnown) this.#failed.clear();
    if (this.#failed.size === 0) this.#firstAt = began;
    this.#failed.add(url);
    [this.#lastAt, this.error] = [timing.now(), error];
  }

  /**
   * Returns whether a call should be sent during a known outage. It waits only briefly for `probe`,
   * which continues in the background.
   * @param {() => Promise<unknown>} probe Tries every URL, and records the results.
   */
  async hasEnded(probe) {
    const age = () => timing.now() - this.#probe.began;
    let waitMs = PROBE_WAIT_MS;
    // An edge runtime abandons a probe together with the request that started it.
    if (age() > (this.#probe.isDone ? PROBE_WAIT_MS : PROBE_TIMEOUT_MS)) {
      const started = { began: timing.now(), isDone: false };
      const finish = () => void (started.isDone = true);
      probe().then(finish, finish);
      this.#probe = started;
      if (isEdgeRuntime()) waitMs = OWN_PROBE_WAIT_MS;
    }
    while (this.isKnown && !this.#probe.isDone && age() < waitMs) await sleep(2);
    return !this.isKnown;
  }
}

/** Returns whether an attempt got no response, or only a proxy's error. */
function isSilence(/** @type {{code: string, status?: number} | undefined} */ error) {
  const isGatewayError = error?.code === "bad_answer" && (error.status ?? 0) >= 500;
  return isGatewayError || error?.code === "unreachable" || error?.code === "timeout";
}
