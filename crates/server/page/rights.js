// What the access token permits. The server enforces that; the page only hides what would fail.

import { TYPES } from "./items.js";

/** @typedef {{may: string[], prefix?: string, key?: string, types?: string[]}} Grant */

export class Rights {
  #grants;

  constructor(/** @type {Grant[]} */ grants) {
    this.#grants = grants.map((grant) => ({ prefix: "", types: TYPES, ...grant }));
    this.isAdmin = this.#granting("admin").length > 0;
    this.mayWrite = this.#granting("write").length > 0;
    const readable = this.#granting("read").filter(({ types }) => types.some((type) => TYPES.includes(type)));
    const prefixes = new Set(readable.filter(({ key }) => key === undefined).map(({ prefix }) => prefix));
    /** The shortest prefixes whose keys can be listed. */
    this.prefixes = [...prefixes].filter((it) => ![...prefixes].some((other) => other !== it && it.startsWith(other)));
    /** The keys that are granted by name. */
    this.keys = [...new Set(readable.flatMap(({ key }) => key ?? []))];
    this.readableTypes = typesOf(readable);
  }

  /** Returns the types with which the token has a right on the key of this name. */
  typesOfKey(/** @type {string} */ right, /** @type {string} */ name) {
    return typesOf(this.#granting(right).filter(({ prefix, key = name }) => key === name && name.startsWith(prefix)));
  }

  /** Returns the types of which all keys with this prefix can be listed. */
  typesUnder(/** @type {string} */ prefix) {
    return typesOf(this.#under("read", prefix));
  }

  /** Returns whether the token has a right on all keys with this prefix, whatever their type. */
  coversAll(/** @type {string} */ right, /** @type {string} */ prefix) {
    return this.#under(right, prefix).some(({ types }) => types === TYPES);
  }

  #under(/** @type {string} */ right, /** @type {string} */ start) {
    return this.#granting(right).filter(({ prefix, key }) => key === undefined && start.startsWith(prefix));
  }

  #granting(/** @type {string} */ right) {
    return this.#grants.filter(({ may }) => may.includes(right));
  }
}

function typesOf(/** @type {{types: string[]}[]} */ grants) {
  return TYPES.filter((type) => grants.some(({ types }) => types.includes(type)));
}
