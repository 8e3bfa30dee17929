import { Host } from "./host.js";
import { FULL_RECHECK_MS } from "./outflow.js";
import { realNow, startTimer } from "./real-time.js";

/** @typedef {import("./messages.js").Reply} Reply */

/** The running time that the replica is granted. Open requests renew it when half has passed. */
const GRANT_MS = 120_000;
const RESTART_AFTER_MS = 1000;
/** Cloudflare lets an object hibernate after this time. */
const HIBERNATION_MS = 10_000;

/**
 * The replica in the Durable Object. Overlapping requests count as one invocation, after which the
 * replica suspends and leaves no timer, so that the object can hibernate.
 */
export class HomeReplica {
  /** @type {import("./host.js").HostOptions} */
  #options;
  /** @type {Host | undefined} */
  #host;
  /** @type {number | undefined} When the grant was renewed, if an invocation is running. */
  #grantedAt;
  #usedAt = 0;
  #cancelTimer = () => {};
  #timerAt = Infinity;

  /**
   * @param {import("./settings.js").WorkerSettings} settings
   * @param {import("./host.js").HostOptions["accessLog"]} accessLog
   */
  constructor(settings, accessLog) {
    this.#options = {
      settings,
      // The log is local, so every read can check it if other hosts may write to it.
      overrides: { DAYFLY_MAX_STALENESS_MS: settings.s3Secret ? "0" : "" },
      role: settings.s3Secret ? "owner" : "only-writer",
      accessLog,
      onWork: () => queueMicrotask(() => this.#poll()),
      keepRank: () => this.#keepRank(),
      onRelease: () => (this.#host = undefined),
    };
  }

  /** Returns a response whose body, if it is large, is a stream. */
  async request(/** @type {import("./messages.js").Call} */ call) {
    while (this.#host?.outflow.isFull()) await this.#host.outflow.untilRoom();
    const host = this.#runningHost();
    this.#usedAt = realNow();
    /** @type {Promise<Reply>} */
    const sent = new Promise((resolve) => {
      const respond = (/** @type {Reply} */ reply) => resolve(host.outflow.send(reply));
      const reply = host.request(call, respond);
      if (reply) respond(reply);
      // Writes that arrive meanwhile share a commit.
      else if (this.#timerAt > realNow()) this.#pollAfter(0);
    });
    return sent;
  }

  /** A home that rests can load its database again. It ranks above an isolate replica while in use. */
  #keepRank() {
    if (!this.#host?.isResting || this.#grantedAt !== undefined) return Infinity;
    return realNow() - this.#usedAt > HIBERNATION_MS ? 0 : this.#usedAt;
  }

  #runningHost() {
    if (!this.#host || realNow() >= (this.#host.failure?.at ?? Infinity) + RESTART_AFTER_MS) {
      this.#host = new Host(this.#options);
      // The start counts as an invocation.
      this.#grantedAt = -Infinity;
      this.#pollAfter(0);
    }
    return this.#host;
  }

  #poll() {
    const host = this.#host;
    if (!host) return;
    if (host.outflow.isFull()) return this.#pollAfter(FULL_RECHECK_MS);
    // A grant ends by the wall clock, which a test may move in either direction.
    const isGranted = Math.abs(Date.now() - (this.#grantedAt ?? -Infinity)) < GRANT_MS / 2;
    if (!isGranted && this.#isBusy(host)) {
      this.#grantedAt = Date.now();
      host.call((runtime) => runtime.beginInvocation(GRANT_MS));
    }
    const timeoutMs = host.poll();
    if (this.#grantedAt === undefined) return this.#pollAfter(timeoutMs);
    if (this.#isBusy(host)) return this.#pollAfter(Math.min(timeoutMs, GRANT_MS / 4));
    this.#grantedAt = undefined;
    host.call((runtime) => runtime.endInvocation());
    this.#pollAfter(0);
  }

  /** An invocation lasts until its compaction has finished, for which no response waits. */
  #isBusy(/** @type {Host} */ host) {
    return host.hasOpenRequests || (this.#grantedAt !== undefined && host.isAccessingLog);
  }

  #pollAfter(/** @type {number} */ ms) {
    this.#cancelTimer();
    this.#timerAt = realNow() + ms;
    this.#cancelTimer = ms === Infinity ? () => {} : startTimer(() => this.#poll(), ms);
  }
}
