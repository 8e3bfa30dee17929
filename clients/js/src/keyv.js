// A storage adapter for Keyv 5 and 6. It is documented in keyv.d.ts.

import { keyFor, ttlSeconds } from "./bounds.js";
import { EvictionCursor, inBatches, pack, unpack } from "./cache-entries.js";
import { checkOptions, checkStore } from "./error.js";
import { checkFresh } from "./fresh.js";
import { bestEffort, STORE_PERCENT, urgent } from "./urgent.js";

/**
 * @typedef {import("./cache-entries.js").Stored} Stored
 * @typedef {{key: string, value: unknown, ttl?: number}} KeyvEntry
 */

/** This many values of the maximum size fit in one response. */
const KEYS_PER_REQUEST = 32;
/** How many pages of entries one write may evict. */
const EVICTIONS_MAX = 4;

const deletion = (/** @type {string} */ key) => /** @type {const} */ ({ type: "lwwregister", key, delete: true });

/** Keyv 5 sets the property `namespace`. Keyv 6 puts its namespace into the keys instead. */
export class KeyvDayfly {
  /** Keyv 5 offers `iterator()` only for a fixed list of dialects, and has no other use for this. */
  opts = { dialect: "redis", url: "" };
  #db;
  #prefix;
  #read;
  #write;
  #storePercent;
  #eviction = new EvictionCursor();

  /**
   * @param {import("../index.js").Dayfly} db
   * @param {import("../keyv.js").KeyvDayflyOptions} options
   */
  constructor(db, options = {}) {
    checkOptions(options, ["prefix", "deadlineMs", "fresh", "maxStorePercent"]);
    const { prefix = "keyv/", deadlineMs, fresh, maxStorePercent = 80 } = options;
    checkStore(db, prefix);
    checkFresh(fresh);
    if (!Number.isInteger(maxStorePercent) || maxStorePercent < 1 || maxStorePercent > 100) {
      throw new TypeError("maxStorePercent must be an integer from 1 to 100");
    }
    this.#storePercent = maxStorePercent;
    this.#db = db;
    this.#prefix = prefix;
    this.#read = { ...urgent({ deadlineMs }), fresh };
    this.#write = bestEffort({ deadlineMs });
  }

  /** Keyv subscribes to connection errors. Here, every error belongs to a call, which rejects. */
  on() {
    return this;
  }

  async get(/** @type {string} */ key) {
    return unpack(await this.#register(key).get(this.#read));
  }

  async getMany(/** @type {string[]} */ keys) {
    const found = [];
    for (let at = 0; at < keys.length; at += KEYS_PER_REQUEST) {
      const registers = keys.slice(at, at + KEYS_PER_REQUEST).map((key) => this.#register(key));
      found.push(...(await this.#db.read(registers, this.#read)).values);
    }
    return Promise.all(found.map(unpack));
  }

  async has(/** @type {string} */ key) {
    return (await this.get(key)) !== undefined;
  }

  async hasMany(/** @type {string[]} */ keys) {
    return (await this.getMany(keys)).map((value) => value !== undefined);
  }

  async set(/** @type {string} */ key, /** @type {unknown} */ value, /** @type {number | undefined} */ ttlMs) {
    await this.#store([await this.#operation({ key, value, ttl: ttlMs })]);
    return true;
  }

  async setMany(/** @type {KeyvEntry[]} */ entries) {
    const results = [];
    for (const batch of inBatches(await Promise.all(entries.map((entry) => this.#operation(entry))))) {
      const isStored = await this.#store(batch).then(
        () => true,
        (error) => (["payload_too_large", "store_full"].includes(error.code) ? false : Promise.reject(error)),
      );
      results.push(...batch.map(() => isStored));
    }
    return results;
  }

  async delete(/** @type {string} */ key) {
    const existed = await this.has(key);
    await this.#register(key).delete(this.#write);
    return existed;
  }

  async deleteMany(/** @type {string[]} */ keys) {
    const existed = await this.hasMany(keys);
    await this.#delete(keys.map((key) => keyFor(this.#scope(), key)));
    // Keyv 5 expects one result for all keys.
    return "namespace" in this ? existed.every(Boolean) : existed;
  }

  async clear() {
    const filter = /** @type {const} */ ({ prefix: this.#scope(), type: "lwwregister", limit: KEYS_PER_REQUEST });
    let after;
    do {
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

  /** @returns {Promise<import("../index.js").BatchChange>} */
  async #operation(/** @type {KeyvEntry} */ { key, value, ttl }) {
    const name = keyFor(this.#scope(), key);
    const expiresIn = ttl ? ttlSeconds(ttl) : null;
    if (expiresIn !== null && expiresIn <= 0) return deletion(name);
    const set = await pack(name === this.#scope() + key ? { value } : { key, value });
    return { type: "lwwregister", key: name, set, expiresIn };
  }

  /** Sends a batch. If the store is too full, evicts entries until it fits. */
  async #store(/** @type {import("../index.js").BatchChange[]} */ batch) {
    for (let evictions = 0; ; evictions++) {
      try {
        return await this.#db.batch(batch, Object.assign({ [STORE_PERCENT]: this.#storePercent }, this.#write));
      } catch (error) {
        const mayEvict = error.code === "store_full" && evictions < EVICTIONS_MAX;
        const names = mayEvict ? await this.#eviction.next(this.#db, this.#prefix, this.#read) : [];
        if (names.length === 0) throw error;
        await this.#delete(names);
      }
    }
  }

  async #delete(/** @type {string[]} */ names) {
    for (const batch of inBatches(names.map(deletion))) await this.#db.batch(batch, this.#write);
  }

  /** @returns {import("../index.js").Register<Stored>} */
  #register(/** @type {string} */ key) {
    return this.#db.lwwregister(keyFor(this.#scope(), key));
  }

  /** The namespace is escaped, so that clearing "a" leaves "a/b" alone. */
  #scope() {
    return `${this.#prefix}${encodeURIComponent(String(Reflect.get(this, "namespace") ?? ""))}/`;
  }
}

export default KeyvDayfly;
