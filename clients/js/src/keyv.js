// A storage adapter for Keyv 5 and 6. It is documented in keyv.d.ts.

import { keyFor, ttlSeconds } from "./bounds.js";
import { checkOptions, checkStore } from "./error.js";
import { checkFresh } from "./fresh.js";
import { bestEffort, urgent } from "./urgent.js";

/** @typedef {{key?: string, value: any}} Stored `key` is present if the register's name is a hash. */

/** This many values of the maximum size fit in one response, and as many deletions in one batch. */
const KEYS_PER_REQUEST = 32;

/** There is no `deleteMany`, because the two versions expect different results. Both emulate it. */
export class KeyvDayfly {
  /** Keyv 5 offers `iterator()` only for a fixed list of dialects, and has no other use for this. */
  opts = { dialect: "redis", url: "" };
  /**
   * Set by Keyv 5. Keyv 6 puts its namespace into the keys instead.
   * @type {string | undefined}
   */
  namespace;
  #db;
  #prefix;
  #read;
  #write;

  /**
   * @param {import("../index.js").Dayfly} db
   * @param {import("../keyv.js").KeyvDayflyOptions} options
   */
  constructor(db, options = {}) {
    checkOptions(options, ["prefix", "deadlineMs", "fresh"]);
    const { prefix = "keyv/", deadlineMs, fresh } = options;
    checkStore(db, prefix);
    checkFresh(fresh);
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
    return (await this.#register(key).get(this.#read))?.value;
  }

  async getMany(/** @type {string[]} */ keys) {
    const found = [];
    for (let at = 0; at < keys.length; at += KEYS_PER_REQUEST) {
      const registers = keys.slice(at, at + KEYS_PER_REQUEST).map((key) => this.#register(key));
      found.push(...(await this.#db.read(registers, this.#read)).values);
    }
    return found.map((stored) => stored?.value);
  }

  async has(/** @type {string} */ key) {
    return (await this.get(key)) !== undefined;
  }

  async hasMany(/** @type {string[]} */ keys) {
    return (await this.getMany(keys)).map((value) => value !== undefined);
  }

  async set(/** @type {string} */ key, /** @type {unknown} */ value, /** @type {number | undefined} */ ttlMs) {
    const register = this.#register(key);
    const stored = register.key === this.#scope() + key ? { value } : { key, value };
    const expiresIn = ttlMs ? ttlSeconds(ttlMs) : null;
    if (expiresIn !== null && expiresIn <= 0) await register.delete(this.#write);
    else await register.set(stored, { ...this.#write, expiresIn, minimal: true });
    return true;
  }

  async delete(/** @type {string} */ key) {
    const existed = await this.has(key);
    await this.#register(key).delete(this.#write);
    return existed;
  }

  async clear() {
    const filter = /** @type {const} */ ({ prefix: this.#scope(), type: "lwwregister", limit: KEYS_PER_REQUEST });
    let after;
    do {
      const { values, next } = await this.#db.page({ ...filter, after }, this.#read);
      const deletions = values.map(({ type, key }) => /** @type {const} */ ({ type, key, delete: true }));
      if (deletions.length > 0) await this.#db.batch(deletions, this.#write);
      after = next;
    } while (after);
  }

  async *iterator() {
    const prefix = this.#scope();
    for await (const entry of this.#db.list({ prefix, type: "lwwregister" }, this.#read)) {
      const { key = entry.key.slice(prefix.length), value } = /** @type {Stored} */ (entry.value);
      yield [key, value];
    }
  }

  /** @returns {import("../index.js").Register<Stored>} */
  #register(/** @type {string} */ key) {
    return this.#db.lwwregister(keyFor(this.#scope(), key));
  }

  /** The namespace is escaped, so that clearing "a" leaves "a/b" alone. */
  #scope() {
    return `${this.#prefix}${encodeURIComponent(this.namespace ?? "")}/`;
  }
}

export default KeyvDayfly;
