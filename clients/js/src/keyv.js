// A storage adapter for Keyv 5 and 6. It is documented in keyv.d.ts.

import { keyFor, ttlSeconds } from "./base/bounds.js";
import { checkOptions, checkStore } from "./base/error.js";
import { isEdgeRuntime } from "./base/platform.js";
import { byteLength, inBatches, pack, unpack } from "./cache/cache-entries.js";
import { Eviction, KEYV_PREFIX, SMALL_BYTES_MAX } from "./cache/eviction.js";
import { asStep, distinct, inOrder, READ } from "./calls/claims.js";
import { checkFresh } from "./calls/fresh.js";
import { confirmed, urgent } from "./calls/policy.js";

/**
 * @typedef {import("./cache/cache-entries.js").Stored} Stored
 * @typedef {import("../index.js").BatchChange} BatchChange
 * @typedef {import("./calls/claims.js").Turn} Turn
 * @typedef {{key: string, value: unknown, ttl?: number}} KeyvEntry
 * @typedef {{entry: KeyvEntry, errors?: Promise<Map<string, Error>>}} QueuedSet
 */

/** This many values of the maximum size fit in one response. */
const LARGE_VALUES_MAX = 32;
/** The server's limit for one read. */
const KEYS_MAX = 1000;
/** A text of this length fits in a value, however it is escaped. */
const SHORT_TEXT_MAX = 10_000;

const deletion = (/** @type {string} */ key) => /** @type {const} */ ({ type: "lwwregister", key, delete: true });

/** An entry without a TTL does not count as small, since the room that it takes is never freed. */
function isSmall(/** @type {BatchChange} */ operation) {
  return (
    Reflect.get(operation, "expiresIn") !== null && byteLength(Reflect.get(operation, "set") ?? 0) <= SMALL_BYTES_MAX
  );
}

/** Returns whether a set stores its value as it is, so that other calls can share its outcome. */
function isMergeable(/** @type {KeyvEntry | undefined} */ entry) {
  const { value, ttl = 0 } = entry ?? {};
  return typeof value === "string" && value.length <= SHORT_TEXT_MAX && ttl >= 0 && !isEdgeRuntime();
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
  /** @type {Map<string, QueuedSet>} The sets that have not begun, and are the last call on their key. */
  #queuedSets = new Map();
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
    const register = this.#register(key);
    // A read between two queued sets would keep them from merging. It gets the value of the first.
    const { entry, errors } = this.#queuedSets.get(register.key) ?? {};
    if (isMergeable(entry) && (await errors?.catch(() => {}))?.size === 0) return entry?.value;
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
    const name = this.#name(key);
    const error = (await this.#setOne(name, { key, value, ttl: ttlMs })).get(name);
    if (error) throw error;
    return true;
  }

  async setMany(/** @type {KeyvEntry[]} */ entries) {
    const names = entries.map(({ key }) => this.#name(key));
    const byName = new Map(entries.map((entry, at) => [names[at], entry]));
    const errors = await this.#inOrder(names, undefined, (turn) => this.#store(byName, turn));
    return names.map((name) => !errors.has(name));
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
    this.#queuedSets.clear();
    await inOrder(this.#db, [{ key: this.#scope() }], this.#write, () => this.#clear());
  }

  async #clear() {
    const filter = /** @type {const} */ ({ prefix: this.#scope(), type: "lwwregister", limit: LARGE_VALUES_MAX });
    /** @type {string | undefined} */
    let after;
    do {
      /** @type {import("../index.js").Page} */
      const { values, next } = await this.#db.page({ ...filter, after }, this.#read);
      await this.#delete(values.map(({ key }) => key));
      after = next;
    } while (after);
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
    for (const name of names) this.#queuedSets.delete(name);
    const claims = distinct([{ key: this.#scope(), mode: "entry" }, ...names.map((key) => ({ key, mode }))]);
    return inOrder(this.#db, claims, this.#write, task);
  }

  /** Replaces the value of a queued set if possible, so that a stampede on a key takes two writes. */
  #setOne(/** @type {string} */ name, /** @type {KeyvEntry} */ entry) {
    const earlier = this.#queuedSets.get(name);
    if (earlier?.errors && isMergeable(earlier.entry) && isMergeable(entry)) {
      earlier.entry = entry;
      return earlier.errors;
    }
    /** @type {QueuedSet} */
    const set = { entry };
    const forget = () => this.#queuedSets.get(name) === set && this.#queuedSets.delete(name);
    let hasBegun = false;
    set.errors = this.#inOrder([name], undefined, (turn) => {
      hasBegun = true;
      forget();
      return this.#store(new Map([[name, set.entry]]), turn);
    }).finally(forget);
    if (!hasBegun) this.#queuedSets.set(name, set);
    return set.errors;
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

  /** Returns the error of each entry that is too large or has no room. Any other error rejects. */
  async #store(/** @type {Map<string, KeyvEntry>} */ entries, /** @type {Turn} */ turn) {
    /** @type {Map<string, Error>} */
    const errors = new Map();
    const fail = (/** @type {string[]} */ names, /** @type {any} */ error) => {
      if (!["payload_too_large", "store_full"].includes(error.code)) throw error;
      for (const name of names) errors.set(name, error);
      return [];
    };
    const packing = [...entries].map(([name, entry]) => this.#operation(name, entry).catch((it) => fail([name], it)));
    const operations = (await Promise.all(packing)).flat();
    // Small entries are sent separately, since there may be room only for them.
    for (const areSmall of [true, false]) {
      for (const batch of inBatches(operations.filter((it) => isSmall(it) === areSmall))) {
        const names = batch.map(({ key }) => key);
        await this.#eviction.write(batch, areSmall, turn).catch((error) => fail(names, error));
      }
    }
    return errors;
  }

  /** Returns whether each entry existed. */
  #deleteAll(/** @type {string[]} */ keys) {
    const names = keys.map((key) => this.#name(key));
    return this.#inOrder(names, undefined, async (turn) => {
      const found = await this.#readAll(names, turn);
      await this.#delete(names);
      return found.map((stored) => (stored?.deflated ?? stored?.value) !== undefined);
    });
  }

  /** @returns {Promise<BatchChange>} */
  async #operation(/** @type {string} */ name, /** @type {KeyvEntry} */ { key, value, ttl }) {
    const expiresIn = ttl ? ttlSeconds(ttl) : null;
    if (expiresIn !== null && expiresIn <= 0) return deletion(name);
    try {
      const set = await pack(name === this.#scope() + key ? { value } : { key, value });
      return { type: "lwwregister", key: name, set, expiresIn };
    } catch (error) {
      // By default, Keyv hides the errors of its adapter.
      if (error.code === "payload_too_large" && !this.#hasWarnedOfSize) {
        this.#hasWarnedOfSize = true;
        console.warn(`dayfly: cannot store ${key}: ${error.message}; further such entries are not logged`);
      }
      throw error;
    }
  }

  #unpack(/** @type {string} */ key, /** @type {Stored | null | undefined} */ stored) {
    if (stored) this.#eviction.noteHit(this.#name(key));
    return unpack(stored);
  }

  async #delete(/** @type {string[]} */ names) {
    for (const batch of inBatches(names.map(deletion))) await this.#db.batch(batch, asStep(this.#write));
  }

  /** @returns {import("../index.js").Register<Stored>} */
  #register(/** @type {string} */ key) {
    return this.#db.lwwregister(this.#name(key));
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
