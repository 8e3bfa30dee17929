// One key in the database, with the reads and writes that the editor's controls need.

import { stringify } from "../client/index.js";
import { assignment, isCollection, isSet, location, textOf, toItems } from "./items.js";
import { Notice } from "./messages.js";

/**
 * @typedef {import("./items.js").Item} Item
 * @typedef {{value?: any, expires_at?: number, locked?: number, ttls?: any[], next?: string}} Body
 */

/** @type {Record<string, string>} The types that accept a write and may still ignore it. */
const IGNORED_BECAUSE = {
  maxregister: "a maxregister keeps its largest value",
  minregister: "a minregister keeps its smallest value",
  twopset: "a twopset never takes back an element that was removed",
};

export class StoredKey {
  #session;
  /**
   * The client's public methods cannot read a page together with its TTLs, so this uses internal
   * ones.
   */
  #handle;

  /**
   * @param {import("./session.js").Session} session
   * @param {string} type
   * @param {string} key
   */
  constructor(session, type, key) {
    this.#session = session;
    this.type = type;
    this.key = key;
    this.#handle = session.handle(type, key);
  }

  may(/** @type {string} */ right) {
    return this.#session.rights.typesOfKey(right, this.key).includes(this.type);
  }

  /**
   * Yields the key's state, and then its changes if the token may watch it.
   * @type {(query: object, signal: AbortSignal) => AsyncGenerator<Body>}
   */
  async *follow(query, signal) {
    yield (await this.#handle._ask(query, { signal })).json ?? {};
    if (!this.may("watch")) return;
    for await (const body of this.#handle._watch(query, (/** @type {Body} */ json) => json, {
      signal,
      deadlineMs: Infinity,
    })) {
      yield (await this.#standsForAbsence(body.value, signal)) ? { ...body, value: undefined } : body;
    }
  }

  /** A watch reports a missing key with its type's empty value, which a register can also hold. */
  async #standsForAbsence(/** @type {any} */ value, /** @type {AbortSignal} */ signal) {
    if (["lwwregister", "ivar"].includes(this.type)) return value === null && !(await this.exists({ signal }));
    return ["null", "[]", "{}"].includes(stringify(value));
  }

  /**
   * Queues a change. The other methods are for use within `apply`.
   * @type {import("./changes.js").ChangeQueue["submit"]}
   */
  submit(status, label, apply) {
    return this.#session.changes.submit(status, `${this.key}: ${label}`, apply);
  }

  /**
   * Applies operations atomically. Returns false if they changed nothing, or if an earlier attempt
   * had.
   */
  async write(/** @type {object[]} */ operations) {
    /** @type {any[]} */
    const batch = operations.map((operation) => ({ ...operation, type: this.type, key: this.key }));
    const { changed } = await this.#session.db.batch(batch, { ...this.#session.changes.options, changed: true });
    return Boolean(changed?.includes(true));
  }

  /** Gives an item a value. An item without a value is a new one. */
  async assign(
    /** @type {Item} */ item,
    /** @type {any} */ value,
    /** @type {number | undefined} */ expiresIn = undefined,
  ) {
    const reason = IGNORED_BECAUSE[item.type];
    if ((await this.write(assignment(this.type, item, value, expiresIn))) || !reason) return;
    const isStored = await this.#has({ ...item, value }).catch((error) => {
      throw Object.assign(error, { outcome: "unknown" });
    });
    if (!isStored) throw new Notice(`No change: ${reason}.`);
  }

  async exists(/** @type {object} */ options) {
    return (await this.#handle._ask(isCollection(this.type) ? { limit: 1 } : {}, options)).json !== undefined;
  }

  async requireKey() {
    if (!(await this.exists(this.#session.changes.readOptions))) throw new Notice("No change: the key does not exist.");
  }

  async requireItem(/** @type {Item} */ item) {
    const exists = isSet(item.type) ? await this.#has(item) : (await this.itemsAt(item)).length > 0;
    if (!exists) throw new Notice("No change: the item no longer exists.");
  }

  /** Returns the items in one field of a map or pair, of any type and depth. */
  async itemsIn(/** @type {string | undefined} */ name) {
    const body = await this.#read(this.type === "map" ? { fields: stringify([name]) } : {});
    return toItems(this.type, body).filter(({ path }) => path[0] === name);
  }

  /** Returns the items that have the same path and type. */
  async itemsAt(/** @type {Item} */ item) {
    return (await this.itemsIn(item.path[0])).filter((other) => location(other) === location(item));
  }

  async #has(/** @type {Item} */ item) {
    if (isSet(this.type)) return this.#handle.has(item.value, this.#session.changes.readOptions);
    return (await this.itemsAt(item)).some((it) => textOf(it) === textOf(item));
  }

  /** @returns {Promise<Body>} */
  async #read(/** @type {object} */ query) {
    return (await this.#handle._ask(query, this.#session.changes.readOptions)).json ?? {};
  }
}
