// A storage adapter for Keyv 5 and 6. It is documented in keyv.d.ts.

import { keyFor, ttlSeconds } from "./bounds.js";
import { byteLength, inBatches, pack, unpack } from "./cache-entries.js";
import { checkOptions, checkStore } from "./error.js";
import { Eviction, KEYV_PREFIX, SMALL_BYTES_MAX } from "./eviction.js";
import { checkFresh } from "./fresh.js";
import { PendingWrites } from "./pending-writes.js";
import { bestEffort, urgent } from "./urgent.js";

/**
 * @typedef {import("./cache-entries.js").Stored} Stored
 * @typedef {import("../index.js").BatchChange} BatchChange
 * @typedef {{key: string, value: unknown, ttl?: number}} KeyvEntry
 */

/** This many values of the maximum size fit in one response. */
const KEYS_PER_REQUEST = 32;

const deletion = (/** @type {string} */ key) => /** @type {const} */ ({ type: "lwwregister", key, delete: true });

/** An entry without a TTL does not count as small, since the room that it takes is never freed. */
function isSmall(/** @type {BatchChange} */ operation) {
  return (
    Reflect.get(operation, "expiresIn") !== null && byteLength(Reflect.get(operation, "set") ?? 0) <= SMALL_BYTES_MAX
  );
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
  #pending = new PendingWrites();
  #hasWarnedOfSize = false;

  /**
   * @param {import("../index.js").Dayfly} db
   * @param {import("../keyv.js").KeyvDayflyOptions} options
   */
  constructor(db, options = {}) {
    checkOptions(options, ["prefix", "deadlineMs", "fresh", "maxStorePercent"]);
    const { prefix = KEYV_PREFIX, deadlineMs, fresh, maxStorePercent = 80 } = options;
    checkStore(db, prefix);
    checkFresh(fresh);
    if (!Number.isInteger(maxStorePercent) || maxStorePercent < 1 || maxStorePercent > 100) {
      throw new TypeError("maxStorePercent must be an integer from 1 to 100");
    }
    this.#db = db;
    this.#prefix = prefix;
    this.#read = { ...urgent({ deadlineMs }), fresh };
    this.#write = bestEffort({ deadlineMs });
    this.#eviction = new Eviction(db, { prefix, percent: maxStorePercent, deadlineMs });
  }

  /** Keyv subscribes to connection errors. Here, every error belongs to a call, which rejects. */
  on() {
    return this;
  }

  async get(/** @type {string} */ key) {
    return this.#unpack(key, await this.#register(key).get(this.#read));
  }

  async getMany(/** @type {string[]} */ keys) {
    const found = [];
    for (let at = 0; at < keys.length; at += KEYS_PER_REQUEST) {
      const registers = keys.slice(at, at + KEYS_PER_REQUEST).map((key) => this.#register(key));
      found.push(...(await this.#db.read(registers, this.#read)).values);
    }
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
    this.#pending.clear();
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

  /** Returns the error of each entry that is too large or has no room. Any other error rejects. */
  async #setAll(/** @type {KeyvEntry[]} */ entries) {
    const names = entries.map(({ key }) => this.#name(key));
    const byName = new Map(entries.map((entry, at) => [names[at], entry]));
    const errors = await this.#pending.run(names, (isLatest) => this.#store(byName, isLatest));
    return names.map((name) => errors.get(name));
  }

  async #store(/** @type {Map<string, KeyvEntry>} */ entries, /** @type {(name: string) => boolean} */ isLatest) {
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
        const wanted = () => batch.filter(({ key }) => isLatest(key));
        await this.#eviction.write(wanted, areSmall).catch((error) => fail(names, error));
      }
    }
    return errors;
  }

  /** Returns whether each entry existed. */
  #deleteAll(/** @type {string[]} */ keys) {
    const names = keys.map((key) => this.#name(key));
    return this.#pending.run(names, async () => {
      const existed = await this.hasMany(keys);
      await this.#delete(names);
      return existed;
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
    for (const batch of inBatches(names.map(deletion))) await this.#db.batch(batch, this.#write);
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
