// Several hosts in one virtual time, with a broker and seeded chance. Those that run on demand
// share a store, as the instances of one Spin application do.

import assert from "node:assert/strict";
import { VirtualBroker } from "./virtual-broker.js";
import { VirtualHost } from "./virtual-host.js";

const EPOCH_NS = 1_800_000_000_000_000_000n;
const POLLS_AT_ONCE_MAX = 500;

export class VirtualCluster {
  nowMs = 0;
  broker = new VirtualBroker(this);
  sharedStore = new Map();
  /** Makes every call of a store fail. */
  isStoreDown = false;
  /** Sorted by time, and then by the order in which they were added. */
  #events = [];
  #state;

  constructor(seed = 1) {
    this.#state = BigInt(seed);
  }

  /** SplitMix64. */
  randomU64() {
    let value = (this.#state = BigInt.asUintN(64, this.#state + 0x9e3779b97f4a7c15n));
    value = BigInt.asUintN(64, (value ^ (value >> 30n)) * 0xbf58476d1ce4e5b9n);
    value = BigInt.asUintN(64, (value ^ (value >> 27n)) * 0x94d049bb133111ebn);
    return value ^ (value >> 31n);
  }

  below(limit) {
    return Number(this.randomU64() % BigInt(limit));
  }

  pick(list) {
    return list[this.below(list.length)];
  }

  after(ms, action) {
    const atMs = this.nowMs + ms;
    this.#events.splice(this.#events.findLastIndex((event) => event.atMs <= atMs) + 1, 0, { atMs, action });
  }

  /** Lets `ms` pass, or less if `isDone` becomes true. Returns whether it has. */
  run(ms, isDone = () => false) {
    const endMs = this.nowMs + ms;
    while (!isDone() && this.#events[0]?.atMs <= endMs) {
      const { atMs, action } = this.#events.shift();
      this.nowMs = atMs;
      action();
    }
    if (!isDone()) this.nowMs = endMs;
    return isDone();
  }

  instance(settings = {}) {
    return new VirtualProcess(this, settings, this.sharedStore, true);
  }

  /** Starts an embedded replica. Its `store` is used only with the setting `data`. */
  resident(settings = {}, store = new Map()) {
    return new VirtualProcess(this, settings, store, false);
  }
}

export class VirtualProcess {
  isDropped = false;
  /** How often it has listed its store. */
  listings = 0;
  #cluster;
  #connection;
  /** Identifies the only poll that is still wanted. */
  #timer = 0;
  #lastPollMs = -1;
  #pollsAtOnce = 0;
  #lastNs = 0n;

  constructor(cluster, settings, store, isOnDemand) {
    this.#cluster = cluster;
    this.isOnDemand = isOnDemand;
    this.host = new VirtualHost(
      { broker: "amqp://broker.test/", "allow-anonymous": "true", ...settings },
      store,
      {},
      this,
    );
    this.#pollAfter(0);
  }

  /** No two readings are equal, as with a real clock. */
  nowNs() {
    const ns = EPOCH_NS + BigInt(Math.round(this.#cluster.nowMs * 1e6));
    return (this.#lastNs = ns > this.#lastNs ? ns : this.#lastNs + 1n);
  }

  randomU64() {
    return this.#cluster.randomU64();
  }

  /** See `VirtualHost.begin`. */
  begin(target, options = {}) {
    this.#pollAfter(0);
    return this.host.begin(target, { caller: "network", ...options });
  }

  /** Makes a request, and returns its response with the time that it took. */
  send(target, options = {}) {
    const [exchange, beganMs] = [this.begin(target, options), this.#cluster.nowMs];
    assert.ok(
      this.#cluster.run(60_000, () => exchange.isFinished),
      `${target} got no response`,
    );
    return Object.assign(exchange, { ms: this.#cluster.nowMs - beganMs });
  }

  /** Ends the process without notice. */
  drop() {
    this.isDropped = true;
    this.#connection?.disconnect();
  }

  /** Performs a command for the broker or the store. Returns false for any other. */
  perform({ tag, val }) {
    if (tag === "broker" && val.tag === "connect") {
      const report = (event) => this.#call((runtime) => runtime.report([event]));
      this.#connection = this.#cluster.broker.connect(report, this.isOnDemand ? val.val.name : undefined);
    } else if (tag === "broker") this.#connection.send(val);
    else if (tag.startsWith("store-")) this.#useStore(tag, [val].flat());
    else return false;
    return true;
  }

  #useStore(tag, [id, key, value]) {
    const [cluster, { store }] = [this.#cluster, this.host];
    this.listings += tag === "store-list";
    cluster.after(0.1 + cluster.below(tag === "store-put" ? 50 : 5) / 10, () => {
      let outcome = { tag: "done" };
      if (cluster.isStoreDown) outcome = { tag: "failed", val: "the store is down" };
      else if (tag === "store-list") outcome = { tag: "keys", val: [...store.keys()] };
      else if (tag === "store-put") store.set(key, value);
      else if (tag === "store-delete") store.delete(key);
      else if (tag === "store-append") {
        if (store.has(key)) store.set(key, Buffer.concat([store.get(key), value]));
        else outcome = { tag: "failed", val: "the file does not exist" };
      } else if (tag === "store-rename") {
        if (store.has(key)) store.set(value, store.get(key)).delete(key);
      } else if (store.has(key)) outcome = { tag: "value", val: store.get(key) };
      this.#call((runtime) => runtime.complete(id, outcome));
    });
  }

  #call(action) {
    if (this.isDropped) return;
    action(this.host.runtime);
    this.#pollAfter(0);
  }

  #pollAfter(ms) {
    const timer = ++this.#timer;
    if (ms < Infinity) this.#cluster.after(ms, () => timer === this.#timer && !this.isDropped && this.#poll());
  }

  #poll() {
    this.#pollsAtOnce = this.#cluster.nowMs === this.#lastPollMs ? this.#pollsAtOnce + 1 : 0;
    this.#lastPollMs = this.#cluster.nowMs;
    assert.ok(this.#pollsAtOnce < POLLS_AT_ONCE_MAX, "the component polls busily");
    this.#pollAfter(this.host.poll());
  }
}
