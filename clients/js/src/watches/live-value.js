// Keeps one value current for a user interface, through outages of any length.

import { sleep } from "../base/time.js";

/**
 * @typedef {import("../../react.js").Connection} Connection
 * @typedef {{value?: unknown, error?: Error, connection: Connection}} LiveState
 */

/** @type {LiveState} */
export const CONNECTING = { connection: "connecting" };
/** The pause after a rejection. A new token or a new view may end it. */
const REJECTED_PAUSE_MS = 5000;

/** An external store with one subscriber. */
export class LiveValue {
  #origin;
  #state = CONNECTING;
  #notify = () => {};
  /** @type {AbortController | undefined} */
  #stop;

  constructor(/** @type {import("./watch.js").WatchOrigin} */ origin) {
    this.#origin = origin;
  }

  state = () => this.#state;

  /** All tabs share six connections to a server, so a hidden tab closes its own. */
  subscribe = (/** @type {() => void} */ notify) => {
    const page = Reflect.get(globalThis, "document");
    const follow = () => {
      this.#stop?.abort();
      this.#update({ connection: page?.hidden ? "paused" : "connecting" });
      if (!page?.hidden) void this.#watch();
    };
    const forget = () => {
      this.#state = CONNECTING;
      follow();
    };
    const { tokenObservers } = this.#origin.transport;
    this.#notify = notify;
    tokenObservers.add(forget);
    page?.addEventListener("visibilitychange", follow);
    follow();
    return () => {
      tokenObservers.delete(forget);
      page?.removeEventListener("visibilitychange", follow);
      this.#stop?.abort();
    };
  };

  async #watch() {
    const stop = (this.#stop = new AbortController());
    let hasValue = false;
    const restart = () => {
      if (stop.signal.aborted) return;
      stop.abort();
      void this.#watch();
    };
    const onRetry = (/** @type {Error} */ error) => {
      if (stop.signal.aborted) return;
      this.#update({ connection: "reconnecting", error });
      // A resumed watch would not show that it is connected until the value changes.
      if (hasValue) restart();
    };
    const options = { signal: stop.signal, deadlineMs: Infinity, onRetry, whileHidden: true };
    try {
      for await (const value of this.#origin.repeat(options)) {
        hasValue = true;
        if (!stop.signal.aborted) this.#update({ value, connection: "live", error: undefined });
      }
    } catch (error) {
      if (stop.signal.aborted) return;
      this.#update({ connection: "reconnecting", error });
      await sleep(REJECTED_PAUSE_MS, stop.signal);
      restart();
    }
  }

  #update(/** @type {LiveState} */ change) {
    this.#state = { ...this.#state, ...change };
    this.#notify();
  }
}
