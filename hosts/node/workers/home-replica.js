import { Host } from "./host.js";

/** @typedef {import("./messages.js").Reply} Reply */

/** The running time that the replica is granted. Open requests renew it when half has passed. */
const GRANT_MS = 120_000;
const RESTART_AFTER_MS = 1000;

/**
 * The replica in the Durable Object. Overlapping requests count as one invocation, after which the
 * replica suspends and leaves no timer, so that the object can hibernate.
 */
export class HomeReplica {
  /** @type {import("./host.js").HostOptions} */
  #options;
  /** @type {Host | undefined} */
  #host;
  /** @type {number | undefined} When to renew the grant, if an invocation is running. */
  #renewAt;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;
  #timerAt = Infinity;

  /**
   * @param {import("./settings.js").WorkerSettings} settings
   * @param {import("./host.js").HostOptions["accessLog"]} accessLog
   */
  constructor(settings, accessLog) {
    // The log is local, so every read can check it if other hosts may write to it.
    const overrides = { DAYFLY_MAX_STALENESS_MS: settings.s3Secret ? "0" : "" };
    const onWork = () => queueMicrotask(() => this.#poll());
    this.#options = { settings, overrides, scheduling: "invocations", accessLog, onWork };
  }

  /** @returns {Promise<Reply>} */
  request(/** @type {import("./messages.js").Call} */ call) {
    return new Promise((resolve) => {
      const reply = this.#runningHost().request(call, resolve);
      if (reply) resolve(reply);
      // Writes that arrive meanwhile share a commit.
      else if (this.#timerAt > Date.now()) this.#pollAfter(0);
    });
  }

  #runningHost() {
    if (!this.#host || Date.now() >= (this.#host.failure?.at ?? Infinity) + RESTART_AFTER_MS) {
      this.#host = new Host(this.#options);
      // The start counts as an invocation.
      this.#renewAt = 0;
      this.#pollAfter(0);
    }
    return this.#host;
  }

  #poll() {
    const host = this.#host;
    if (!host) return;
    if (host.hasOpenRequests && Date.now() >= (this.#renewAt ?? 0)) {
      this.#renewAt = Date.now() + GRANT_MS / 2;
      host.call((runtime) => runtime.beginInvocation(GRANT_MS));
    }
    const timeoutMs = host.poll();
    if (this.#renewAt === undefined) return this.#pollAfter(timeoutMs);
    if (host.hasOpenRequests) return this.#pollAfter(Math.min(timeoutMs, this.#renewAt - Date.now()));
    this.#renewAt = undefined;
    host.call((runtime) => runtime.endInvocation());
    this.#pollAfter(0);
  }

  #pollAfter(/** @type {number} */ ms) {
    clearTimeout(this.#timer);
    this.#timerAt = Date.now() + ms;
    this.#timer = ms === Infinity ? undefined : setTimeout(() => this.#poll(), ms);
  }
}
