import { sleep } from "../base/time.js";
import { events } from "./events.js";

const RECONNECT_MS = 250;

/** A connection for one subscription: an event stream for a watch, or long polls for an `until`. */
export class SingleFeed {
  #transport;
  #subscription;
  #stop = new AbortController();

  /**
   * @param {import("../calls/transport.js").Transport} transport
   * @param {import("./subscription.js").Subscription} subscription
   */
  constructor(transport, subscription) {
    this.#transport = transport;
    this.#subscription = subscription;
    // Start in a later microtask, since the caller may be about to add more watches.
    Promise.resolve()
      .then(() => (this.#stop.signal.aborted ? undefined : subscription.isUntil ? this.#wait() : this.#watch()))
      .catch((error) => this.#stop.signal.aborted || subscription.fail(error));
  }

  /** Closes the connection. */
  remove() {
    this.#stop.abort();
  }

  async #wait() {
    const { json } = await this.#send({ until: true });
    this.#subscription.deliver("", json ?? {});
  }

  async #watch() {
    const [subscription, { signal }] = [this.#subscription, this.#stop];
    while (await this.#demand()) {
      const headers = { accept: "text/event-stream", "last-event-id": subscription.etag };
      const { stream, index = 0 } = await this.#send({ headers, stream: true, isResumed: subscription.etag !== "" });
      for await (const { id, data } of events(stream, subscription.silenceMs, signal, () =>
        this.#transport.cluster.leave(index),
      )) {
        if (!(await this.#demand())) return;
        subscription.deliver(id, this.#transport.parse(data));
      }
      await sleep(RECONNECT_MS, signal);
    }
  }

  #send(/** @type {object} */ request) {
    const { path, leftMs, onRetry } = this.#subscription;
    return this.#transport.send({ path, ...request }, { signal: this.#stop.signal, deadlineMs: leftMs, onRetry });
  }

  /** Waits until the consumer wants a value, and returns whether this feed should supply it. */
  async #demand() {
    if (!this.#subscription.isWaiting && !this.#stop.signal.aborted) {
      await new Promise((resolve) => (this.#subscription.onDemand = () => resolve(undefined)));
    }
    return !this.#stop.signal.aborted;
  }
}
