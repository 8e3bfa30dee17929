// A storage adapter for Keyv 5 and 6. It is documented in keyv.d.ts.

import { internals } from "./api/internals.js";
import { keyFor, ttlSeconds } from "./base/bounds.js";
import { checkOptions, checkStore } from "./base/error.js";
import { byteLength, inBatches, pack, unpack } from "./cache/cache-entries.js";
import { Eviction, KEYV_PREFIX, SMALL_BYTES_MAX } from "./cache/eviction.js";
import { asStep, distinct, READ } from "./calls/claims.js";
import { checkFresh } from "./calls/fresh.js";
import { confirmed, urgent } from "./calls/policy.js";

/**
 * @typedef {import("./cache/cache-entries.js").Stored} Stored
 * @typedef {import("../index.js").BatchChange} BatchChange
 * @typedef {import("./calls/claims.js").Turn} Turn
 * @typedef {{key: string, value: unknown, ttl?: number}} KeyvEntry
 */

/** This many values of the maximum size fit in one response. */
const LARGE_VALUES_MAX = 32;
/** The server's limit for one read. */
const KEYS_MAX = 1000;
/** How many batches of one call are sent at once. Each has its own deadline. */
const BATCHES_AT_ONCE = 8;

const deletion = (/** @type {string} */ key) => /** @type {const} */ ({ type: "lwwregister", key, delete: true });
const namesOf = (/** @type {BatchChange[]} */ batch) => batch.map(({ key }) => key);

/** An entry without a TTL does not count as small, since the room that it takes is never freed. */
function isSmall(/** @type {BatchChange & {expiresIn?: unknown, set?: unknown}} */ { expiresIn, set }) {
  return expiresIn !== null && byteLength(set ?? 0) <= SMALL_BYTES_MAX;
}

/** Small entries are sent separately, since there may be room only for them. */
function inBatchesBySize(/** @type {BatchChange[]} */ operations) {
  if (operations.length === 1) return [operations];
  const { small = [], large = [] } = Object.groupBy(operations, (it) => (isSmall(it) ? "small" : "large"));
  return [...inBatches(small), ...inBatches(large)];
}

/** Keyv 5 sets the property `namespace`. Keyv 6 puts its namespace into the keys instead. */
export class KeyvDayfly {
  /** Keyv 5 offers `iterator()` only for a fixed list of dialects, and has no other use for this. */
  opts = { dialect: "redis", url: "" };
  #db;
  #prefix;
  #read;
  #write;
  #eviction;
  #hasWarnedOfSize = false;

  /**
   * @param {import("../index.js").Dayfly} db
   * @param {import("../keyv.js").KeyvDayflyOptions} options
   */
  constructor(db, options = {}) {
    checkOptions(options, ["prefix", "deadlineMs", "fresh", "outage", "maxStorePercent"]);
    const { prefix = KEYV_PREFIX, deadlineMs, fresh, outage = "fail", maxStorePercent = 80 } = options;
    checkStore(db, prefix);
    checkFresh(fresh);
    if (outage !== "fail" && outage !== "accept") throw new TypeError('outage must be "fail" or "accept"');
    if (!Number.isInteger(maxStorePercent) || maxStorePercent < 1 || maxStorePercent > 100) {
      throw new TypeError("maxStorePercent must be an integer from 1 to 100");
    }
    this.#db = db;
    this.#prefix = prefix;
    this.#read = { ...urgent({ deadlineMs }), fresh };
    this.#write = confirmed(outage, { deadlineMs });
    this.#eviction = new Eviction(db, { prefix, percent: maxStorePercent, write: this.#write });
  }

  /** Keyv subscribes to connection errors. Here, every error belongs to a call, which rejects. */
  on() {
    return this;
  }

  async get(/** @type {string} */ key) {
    const register = this.#db.lwwregister(this.#name(key));
    const stored = await this.#inOrder([register.key], READ, (turn) => register.get(asStep(this.#read, turn)));
    return this.#unpack(key, stored);
  }

  async getMany(/** @type {string[]} */ keys) {
    const names = keys.map((key) => this.#name(key));
    const found = await this.#inOrder(names, READ, (turn) => this.#readAll(names, turn));
    return Promise.all(found.map((stored, at) => this.#unpack(keys[at], stored)));
  }

  async has(/** @type {string} */ key) {
    return (await this.get(key)) !== undefined;
  }

  async hasMany(/** @type {string[]} */ keys) {
    return (await this.getMany(keys)).map((value) => value !== undefined);
  }

  async set(/** @type {string} */ key, /** @type {unknown} */ value, /** @type {number | undefined} */ ttlMs) {
    const [error] = await this.#setAll([{ key, value, ttl: ttlMs }]);
    if (error) throw error;
    return true;
  }

  async setMany(/** @type {KeyvEntry[]} */ entries) {
    return (await this.#setAll(entries)).map((error) => !error);
  }

  async delete(/** @type {string} */ key) {
    const [existed] = await this.#deleteAll([key]);
    return existed;
  }

  async deleteMany(/** @type {string[]} */ keys) {
    const existed = await this.#deleteAll(keys);
    // Keyv 5 expects one result for all keys.
    return "namespace" in this ? existed.every(Boolean) : existed;
  }

  async clear() {
    await internals(this.#db).transport.inOrder([{ key: this.#scope() }], this.#write, () => this.#clear());
  }

  async #clear() {
    const keys = await Array.fromAsync(this.#db.keys({ prefix: this.#scope() }, this.#read));
    const deletions = keys.filter(({ type }) => type === "lwwregister").map(({ key }) => deletion(key));
    for (const batch of inBatches(deletions)) await this.#db.batch(batch, this.#write);
  }

  async *iterator() {
    const prefix = this.#scope();
    for await (const entry of this.#db.list({ prefix, type: "lwwregister" }, this.#read)) {
      const stored = /** @type {Stored} */ (entry.value);
      yield [stored.key ?? entry.key.slice(prefix.length), await unpack(stored)];
    }
  }

  /**
   * Runs a task as one call on its entries. Only `clear` conflicts with its claim on the scope.
   * @template T
   * @param {string[]} names
   * @param {string | undefined} mode
   * @param {(turn: Turn) => Promise<T>} task
   */
  #inOrder(names, mode, task) {
    const claims = distinct([{ key: this.#scope(), mode: "entry" }, ...names.map((key) => ({ key, mode }))]);
    return internals(this.#db).transport.inOrder(claims, this.#write, task, names.length <= KEYS_MAX);
  }

  /**
   * Queues each batch as its own call, so that later calls can follow it in a group.
   * @param {BatchChange[][]} batches
   * @param {(batch: BatchChange[], turn: Turn) => Promise<unknown>} send
   */
  async #sendAll(batches, send) {
    /** @type {Promise<unknown>[]} */
    const calls = [];
    for (const batch of batches) {
      const earlier = calls.at(-BATCHES_AT_ONCE) ?? Promise.resolve();
      calls.push(this.#inOrder(namesOf(batch), undefined, (turn) => earlier.then(() => send(batch, turn))));
    }
    await Promise.all(calls);
  }

  /** Returns the error of each entry that is too large or has no room. Any other error rejects. */
  async #setAll(/** @type {KeyvEntry[]} */ entries) {
    const names = entries.map(({ key }) => this.#name(key));
    const byName = new Map(entries.map((entry, at) => [names[at], this.#operation(names[at], entry)]));
    /** @type {Map<string, Error>} */
    const errors = new Map();
    await this.#sendAll(inBatchesBySize([...byName.values()]), (batch, turn) =>
      this.#store(batch, turn).catch((error) => {
        if (!["payload_too_large", "store_full"].includes(error.code)) throw error;
        for (const name of namesOf(batch)) errors.set(name, error);
      }),
    );
    return names.map((name) => errors.get(name));
  }

  /**
   * @param {string[]} names
   * @param {Turn} turn
   * @returns {Promise<(Stored | null | undefined)[]>}
   */
  async #readAll(names, turn, perRequest = KEYS_MAX) {
    const found = [];
    try {
      for (let at = 0; at < names.length; at += perRequest) {
        const keys = names.slice(at, at + perRequest).map((key) => /** @type {const} */ ({ type: "lwwregister", key }));
        found.push(...(await this.#db.read(keys, asStep(this.#read, turn))).values);
      }
    } catch (error) {
      if (error.code !== "answer_too_large" || perRequest === LARGE_VALUES_MAX) throw error;
      return this.#readAll(names, turn, LARGE_VALUES_MAX);
    }
    return /** @type {(Stored | null | undefined)[]} */ (found);
  }

  /** An entry that needs compression is alone in its batch. */
  async #store(/** @type {BatchChange[]} */ batch, /** @type {Turn} */ turn) {
    const packed = batch.length === 1 ? [await this.#pack(batch[0])] : batch;
    await this.#eviction.write(packed, isSmall(packed[0]), turn);
  }

  /** Returns whether each entry existed. */
  async #deleteAll(/** @type {string[]} */ keys) {
    const deletions = keys.map((key) => deletion(this.#name(key)));
    const existed = this.hasMany(keys);
    // The error of the deletion comes first, since it says whether that was applied.
    existed.catch(() => {});
    await this.#sendAll([...inBatches(deletions)], (batch, turn) => this.#db.batch(batch, asStep(this.#write, turn)));
    return existed;
  }

  /** @returns {BatchChange} */
  #operation(/** @type {string} */ name, /** @type {KeyvEntry} */ { key, value, ttl }) {
    const expiresIn = ttl ? ttlSeconds(ttl) : null;
    if (expiresIn !== null && expiresIn <= 0) return deletion(name);
    return {
      type: "lwwregister",
      key: name,
      set: name === this.#scope() + key ? { value } : { key, value },
      expiresIn,
    };
  }

  /** @returns {Promise<BatchChange>} */
  async #pack(/** @type {BatchChange} */ operation) {
    if (!("set" in operation)) return operation;
    try {
      return { ...operation, type: "lwwregister", set: await pack(/** @type {Stored} */ (operation.set)) };
    } catch (error) {
      // By default, Keyv hides the errors of its adapter.
      if (error.code === "payload_too_large" && !this.#hasWarnedOfSize) {
        this.#hasWarnedOfSize = true;
        console.warn(`dayfly: cannot store ${operation.key}: ${error.message}; further such entries are not logged`);
      }
      throw error;
    }
  }

  #unpack(/** @type {string} */ key, /** @type {any} */ stored) {
    if (stored) this.#eviction.noteHit(this.#name(key));
    return unpack(stored);
  }

  #name(/** @type {string} */ key) {
    return keyFor(this.#scope(), key);
  }

  /** The namespace is escaped, so that clearing "a" leaves "a/b" alone. */
  #scope() {
    return `${this.#prefix}${encodeURIComponent(String(Reflect.get(this, "namespace") ?? ""))}/`;
  }
}

export default KeyvDayfly;
