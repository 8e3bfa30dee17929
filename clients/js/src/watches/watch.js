// The consumer's side of watches and of `until`.

import { checkOptions } from "../base/error.js";
import { aborted } from "../base/time.js";
import { CALL_OPTIONS, query } from "../calls/transport.js";
import { Subscription } from "./subscription.js";

/**
 * @typedef {import("../calls/transport.js").Transport} Transport
 *
 * @typedef {object} WatchOrigin Watches with the same transport and path have the same values.
 * @property {Transport} transport
 * @property {string} path
 * @property {(options: import("../calls/policy.js").Options) => AsyncIterable<unknown>} repeat Makes another such watch.
 */

const WATCH_OPTIONS = [...CALL_OPTIONS, "silenceMs", "whileHidden"];

/**
 * Yields `pick(body)` for the current value and each change, failing over between replicas.
 * @param {Transport} transport
 * @param {string} path
 * @param {(body: any) => any} pick
 * @param {import("../calls/policy.js").Options} options
 */
export function watch(transport, path, pick, options = {}) {
  checkOptions(options, WATCH_OPTIONS);
  const source = new WatchSource(transport, path, transport.withDefaults(options));
  const close = () => source.close();
  const generator = (async function* () {
    try {
      source.connect();
      for (let body; (body = await source.take());) yield pick(body);
    } finally {
      close();
    }
  })();
  // A generator queues `return` and `throw` behind a pending `next`, so they end that wait first.
  // The methods are bound, so that they also work on a UI framework's proxy of the generator.
  const [stop, fail] = [generator.return.bind(generator), generator.throw.bind(generator)];
  generator.next = generator.next.bind(generator);
  generator.return = (/** @type {void} */ value) => (close(), stop(value));
  generator.throw = (/** @type {unknown} */ error) => (close(), fail(error));
  /** @type {WatchOrigin} */
  const origin = { transport, path, repeat: (others) => watch(transport, path, pick, { ...options, ...others }) };
  return Object.defineProperty(generator, "_origin", { value: () => origin });
}

/** The subscription of a watch. A watch without a deadline replaces one that ends with lost writes. */
class WatchSource {
  #transport;
  #options;
  #subscription;
  #isClosed = false;
  #isPaused = false;
  /** @type {(EventTarget & {hidden: boolean}) | undefined} The document, if the watch pauses while that is hidden. */
  #page;

  /**
   * @param {Transport} transport
   * @param {string} path
   * @param {ReturnType<Transport["withDefaults"]>} options
   */
  constructor(transport, path, options) {
    this.#transport = transport;
    this.#options = options;
    this.#subscription = new Subscription(path, options, false);
    if (!options.whileHidden && !transport.cluster.local) this.#page = Reflect.get(globalThis, "document");
  }

  connect() {
    if (this.#isClosed) return;
    this.#isPaused = false;
    this.#page?.addEventListener("visibilitychange", this.#followPage);
    connect(this.#transport, this.#subscription, this.#options.signal, () => this.close());
  }

  /**
   * All tabs share six connections to a server, so a hidden tab gives up its own once it has a
   * value.
   */
  #followPage = () => {
    const [{ feeds }, subscription] = [this.#transport, this.#subscription];
    const shouldPause = Boolean(this.#page?.hidden) && subscription.etag !== "";
    if (subscription.isClosed || shouldPause === this.#isPaused) return;
    this.#isPaused = shouldPause;
    if (shouldPause) feeds.remove(subscription);
    else feeds.add(subscription);
  };

  /** @returns {Promise<any>} */
  async take() {
    while (!this.#isClosed) {
      try {
        const body = await this.#subscription.take();
        this.#followPage();
        return body;
      } catch (error) {
        if (error.code !== "session_lost" || this.#options.deadlineMs !== Infinity) throw error;
        this.#renew(error);
      }
    }
  }

  #renew(/** @type {import("../base/error.js").DayflyError} */ loss) {
    const { path, etag, onRetry } = this.#subscription;
    this.#transport.unreportedLoss = loss;
    onRetry?.(loss);
    this.#subscription = Object.assign(new Subscription(path, this.#options, false), { etag });
    this.connect();
  }

  close() {
    this.#isClosed = true;
    this.#page?.removeEventListener("visibilitychange", this.#followPage);
    this.#subscription.close();
  }
}

/**
 * Sends a read. One with `until` waits on the connection that the client's watches share.
 * @param {Transport} transport
 * @param {string} base
 * @param {import("../calls/transport.js").Query} parameters
 * @param {import("../calls/policy.js").Options} options
 * @returns {Promise<{json?: any, headers?: import("../wire/http.js").ReplyHeaders}>}
 */
export function sendRead(transport, base, parameters, options) {
  const path = base + query(parameters);
  if (parameters.until === undefined) return transport.send({ path }, options);
  const subscription = new Subscription(path, transport.withDefaults(options), true);
  connect(transport, subscription, options.signal, () => subscription.fail(aborted(options.signal)));
  return subscription.take().then((json) => ({ json }));
}

/**
 * @param {Transport} transport
 * @param {Subscription} subscription
 * @param {AbortSignal | undefined} signal
 * @param {() => void} onAbort
 */
function connect({ feeds }, subscription, signal, onAbort) {
  if (signal?.aborted) return onAbort();
  signal?.addEventListener("abort", onAbort);
  subscription.onClose = () => {
    signal?.removeEventListener("abort", onAbort);
    feeds.remove(subscription);
  };
  feeds.add(subscription);
}
