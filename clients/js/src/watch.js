// The consumer's side of watches and of `until`.

import { Subscription } from "./subscription.js";
import { aborted } from "./time.js";
import { CALL_OPTIONS } from "./transport.js";

/** @typedef {import("./transport.js").Transport} Transport */

export const WATCH_OPTIONS = [...CALL_OPTIONS, "silenceMs"];

/**
 * Yields `pick(body)` for the current value and each change, failing over between replicas.
 * @param {Transport} transport
 * @param {string} path
 * @param {{signal?: AbortSignal}} options
 * @param {(body: any) => any} pick
 */
export function watch(transport, path, options, pick) {
  const subscription = new Subscription(path, transport.withDefaults(options), false);
  const close = () => subscription.close();
  const generator = (async function* () {
    try {
      connect(transport, subscription, options.signal, close);
      for (let body; (body = await subscription.take());) yield pick(body);
    } finally {
      close();
    }
  })();
  // A generator queues `return` and `throw` behind a pending `next`, so they end that wait first.
  // The methods are bound, so that they also work on a UI framework's proxy of the generator.
  for (const name of ["next", "return", "throw"]) {
    const method = generator[name].bind(generator);
    generator[name] = name === "next" ? method : (/** @type {unknown} */ value) => (close(), method(value));
  }
  return generator;
}

/**
 * Sends a read. One with `until` waits on the connection that the client's watches share.
 * @param {Transport} transport
 * @param {{path: string, until?: unknown}} request
 * @param {{signal?: AbortSignal}} options
 */
export function sendRead(transport, request, options) {
  if (!request.until) return transport.send(request, options);
  const subscription = new Subscription(request.path, transport.withDefaults(options), true);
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
