// A host for wit/runtime/runtime.wit in virtual time, with a Map as storage. It has a broker only
// as a process of `virtual-cluster.js`.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";
import { instantiate as instantiateHost } from "../generated/host.js";
import { instantiate as instantiateReplica } from "../generated/replica.js";

/**
 * @typedef {object} Exchange What a client has received so far.
 * @property {number} id
 * @property {number} [status]
 * @property {string} [headers]
 * @property {any} [json]
 * @property {any[]} values The values in a stream's events.
 * @property {boolean} isFinished
 */

/** @type {Record<string, WebAssembly.Module>} */
const modules = {};
const compile = (/** @type {string} */ file) =>
  (modules[file] ??= new WebAssembly.Module(readFileSync(new URL(`../generated/${file}`, import.meta.url))));

export class VirtualHost {
  nowMs = 1_800_000_000_000;
  /** The names of the imports that the runtime component has called. @type {string[]} */
  calls = [];
  /** The commands that this host leaves to the test. @type {{tag: string, val: any}[]} */
  commands = [];
  /** Makes writes to the store fail. */
  isStoreFull = false;
  /** Leaves deletions from the store to the test. */
  holdsDeletions = false;
  /** @type {Exchange[]} */
  exchanges = [];
  #dueMs = Infinity;
  #process;

  /**
   * @param {Record<string, string>} settings
   * @param {Map<string, Uint8Array>} store
   * @param {Record<string, string>} environment
   * @param {import("./virtual-cluster.js").VirtualProcess} [process] Supplies time, chance and I/O.
   */
  constructor(settings = {}, store = new Map(), environment = {}, process = undefined) {
    this.store = store;
    this.#process = process;
    const nowNs = () => (process ? process.nowNs() : BigInt(this.nowMs) * 1_000_000n);
    const wall = (ns) => ({ seconds: ns / 1_000_000_000n, nanoseconds: Number(ns % 1_000_000_000n) });
    const wasi = {
      "wasi:clocks/wall-clock": { now: () => wall(nowNs()) },
      "wasi:clocks/monotonic-clock": { now: nowNs },
      "wasi:random/random": { getRandomU64: () => process?.randomU64() ?? randomBytes(8).readBigUInt64LE() },
    };
    const imports = Object.entries({ ...instantiateReplica(compile, wasi), ...wasi });
    const recorded = imports.map(([name, functions]) => [
      name.split("@")[0],
      process ? functions : this.#recorded(functions),
    ]);
    this.runtime = instantiateHost(compile, Object.fromEntries(recorded)).runtime;
    this.runtime[process?.isOnDemand ? "startOnDemand" : "start"]({
      host: "test",
      componentHash: "",
      settings: Object.entries(process ? settings : { data: ":memory:", ...settings }),
      environment: Object.entries(environment),
      scheduling: "continuous",
      transport: process ? "library" : "socket",
    });
    if (!process) this.run();
  }

  /** Starts a request, which is a POST if it has a body. */
  begin(/** @type {string} */ target, { body, method = body ? "POST" : "GET", headers = "", caller = "trusted" } = {}) {
    /** @type {Exchange} */
    const exchange = { id: this.exchanges.length, values: [], isFinished: false };
    this.exchanges.push(exchange);
    const bytes = new TextEncoder().encode(body ? JSON.stringify(body) : "");
    const response = this.runtime.request(exchange.id, caller, method, target, headers, bytes);
    if (response) this.#perform({ tag: "respond", val: response });
    return exchange;
  }

  /** Starts a request, and lets some time pass. */
  send(/** @type {string} */ target, options = {}) {
    const exchange = this.begin(target, options);
    this.run();
    return exchange;
  }

  /** Polls now and whenever the timer expires, until `ms` have passed. */
  run(ms = 50) {
    const endMs = this.nowMs + ms;
    let polls = 0;
    for (this.#dueMs = this.nowMs; this.#dueMs <= endMs;) {
      assert.ok(polls++ < 500 + ms / 100, "the component polls busily");
      this.nowMs = this.#dueMs;
      this.poll();
    }
    this.nowMs = endMs;
  }

  /** Polls once, and returns the timeout. */
  poll() {
    const { commands, timeoutMs = Infinity } = this.runtime.poll();
    this.#dueMs = this.nowMs + timeoutMs;
    for (const command of commands) if (!this.#process?.perform(command)) this.#perform(command);
    return timeoutMs;
  }

  /** Removes the commands of one kind, and returns their values. */
  take(/** @type {string} */ tag) {
    const taken = this.commands.filter((command) => command.tag === tag);
    this.commands = this.commands.filter((command) => command.tag !== tag);
    return taken.map(({ val }) => val);
  }

  complete(/** @type {number} */ id, /** @type {string} */ tag, /** @type {unknown} */ val) {
    this.runtime.complete(id, { tag, val });
    this.#dueMs = this.nowMs;
  }

  completeFetch(/** @type {number} */ id, /** @type {number} */ status, headers = "", body = new Uint8Array()) {
    this.runtime.completeFetch(id, status, headers, body);
    this.#dueMs = this.nowMs;
  }

  #perform(/** @type {{tag: string, val: any}} */ { tag, val }) {
    switch (tag) {
      case "respond":
      case "open-stream": {
        assert.equal(this.#open(val.id).status, undefined);
        const json = val.body.startsWith("{") ? JSON.parse(val.body) : undefined;
        return Object.assign(this.#open(val.id), val, { json, isFinished: tag === "respond" });
      }
      case "write-stream": {
        const values = [...val[1].matchAll(/^data: (.*)$/gm)].map(([, data]) => JSON.parse(data).value);
        return this.#open(val[0]).values.push(...values);
      }
      case "close-stream":
        return (this.#open(val).isFinished = true);
      case "store-list":
        return this.complete(val, "keys", [...this.store.keys()]);
      case "store-get":
        return this.complete(val[0], "value", this.store.get(val[1]));
      case "store-put":
        if (this.isStoreFull) return this.complete(val[0], "failed", "the disk is full");
        this.store.set(val[1], val[2]);
        return this.complete(val[0], "done");
      case "store-append": {
        const file = this.store.get(val[1]);
        if (!file) return this.complete(val[0], "failed", "the file does not exist");
        this.store.set(val[1], Buffer.concat([file, this.isStoreFull ? val[2].subarray(0, 20) : val[2]]));
        return this.isStoreFull ? this.complete(val[0], "failed", "the disk is full") : this.complete(val[0], "done");
      }
      case "store-rename":
        if (this.store.has(val[1])) this.store.set(val[2], this.store.get(val[1]));
        this.store.delete(val[1]);
        return this.complete(val[0], "done");
      case "store-delete":
        if (this.holdsDeletions) return this.commands.push({ tag, val });
        this.store.delete(val[1]);
        return this.complete(val[0], "done");
      default:
        return this.commands.push({ tag, val });
    }
  }

  #open(/** @type {number} */ id) {
    assert.ok(!this.exchanges[id].isFinished, "a command refers to a finished request");
    return this.exchanges[id];
  }

  #recorded(/** @type {Record<string, Function>} */ functions) {
    const wrap = ([name, call]) => [name, (...all) => this.calls.push(name) && call(...all)];
    return Object.fromEntries(Object.entries(functions).map(wrap));
  }
}
