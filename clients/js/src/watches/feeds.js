import { isEdgeRuntime } from "../base/platform.js";
import { SharedFeed } from "./shared-feed.js";
import { SingleFeed } from "./single-feed.js";

/** @typedef {import("./subscription.js").Subscription} Subscription */

/**
 * @param {import("../calls/transport.js").Transport} transport
 */
export function createFeeds(transport) {
  return isEdgeRuntime() && !transport.cluster.local ? new SeparateFeeds(transport) : new Feeds(transport);
}

/** Opens a connection per subscription, which ends with the request that opened it. */
class SeparateFeeds {
  #transport;
  /** @type {WeakMap<Subscription, SingleFeed>} A cancelled request never removes its subscriptions. */
  #feeds = new WeakMap();

  constructor(/** @type {import("../calls/transport.js").Transport} */ transport) {
    this.#transport = transport;
  }

  add(/** @type {Subscription} */ subscription) {
    this.#feeds.set(subscription, new SingleFeed(this.#transport, subscription));
  }

  remove(/** @type {Subscription} */ subscription) {
    this.#feeds.get(subscription)?.remove();
    this.#feeds.delete(subscription);
  }

  /** One request must not touch the connections of another, so they keep their token. */
  restart() {}
}

/**
 * Assigns a client's subscriptions to connections. A lone watch gets an event stream, which needs
 * no request per change. From the second on they share a connection, since a browser has only six.
 */
class Feeds {
  #transport;
  /** @type {Map<Subscription, SingleFeed | SharedFeed>} */
  #feeds = new Map();
  /** @type {SharedFeed[]} */
  #shared = [];
  #canShare = true;

  constructor(/** @type {import("../calls/transport.js").Transport} */ transport) {
    this.#transport = transport;
    const { local } = transport.cluster;
    if (!local) return;
    // Several clients may share the replica.
    const closeOthers = local.onClose;
    local.onClose = (isFailure) => {
      closeOthers?.(isFailure);
      for (const subscription of this.#feeds.keys()) {
        if (isFailure || subscription.isUntil) subscription.fail(local.closedError());
        else subscription.close();
      }
    };
  }

  add(/** @type {Subscription} */ subscription) {
    // The streams of a local replica need no connection, so sharing would only delay changes.
    if (this.#feeds.size === 0 || !this.#canShare || this.#transport.cluster.local) return this.#separate(subscription);
    if (this.#shared.length === 0) for (const first of this.#feeds.keys()) this.#share(first);
    this.#share(subscription);
  }

  remove(/** @type {Subscription} */ subscription) {
    this.#feeds.get(subscription)?.remove(subscription);
    this.#feeds.delete(subscription);
    // The server may have been upgraded before the next watch.
    if (this.#feeds.size === 0) [this.#shared, this.#canShare] = [[], true];
  }

  /** Replaces all connections, and drops the values that they have delivered. */
  restart() {
    const all = [...this.#feeds.keys()];
    for (const subscription of all) this.remove(subscription);
    for (const subscription of all) this.add(subscription.reset());
  }

  #separate(/** @type {Subscription} */ subscription) {
    this.#feeds.get(subscription)?.remove(subscription);
    this.#feeds.set(subscription, new SingleFeed(this.#transport, subscription));
  }

  #share(/** @type {Subscription} */ subscription) {
    let feed = this.#shared.find((it) => it.hasRoomFor(subscription));
    if (!feed) {
      feed = new SharedFeed(this.#transport, (members) => {
        this.#canShare = false;
        for (const member of members) this.#separate(member);
      });
      this.#shared.push(feed);
    }
    this.#feeds.get(subscription)?.remove(subscription);
    this.#feeds.set(subscription, feed);
    feed.add(subscription);
  }
}
