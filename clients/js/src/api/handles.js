// A handle refers to one key and exposes the operations of its type. It holds no data.

import { bindMethods } from "../base/bind.js";
import { checkOptions, valueUnread } from "../base/error.js";
import { isObject, stringify } from "../base/json.js";
import { asStep, modeOf, READ } from "../calls/claims.js";
import { TURN } from "../calls/policy.js";
import { CALL_OPTIONS, query, READ_OPTIONS, segment, WRITE_OPTIONS } from "../calls/transport.js";
import { watch } from "../watches/watch.js";
import { readRest, readWhole } from "./pages.js";

/**
 * @typedef {import("../calls/policy.js").Options} Options
 * @typedef {import("../calls/transport.js").Transport} Transport
 * @typedef {import("../calls/transport.js").Query} Query
 * @typedef {Options & import("../../index.js").Expiry & {minimal?: boolean}} UpdateOptions
 * @typedef {Options & import("../../index.js").Paging} PageOptions
 * @typedef {Options & import("../../index.js").Ordered} RankOptions
 * @typedef {import("../../index.js").Numeric} Numeric
 * @typedef {{value?: any, next?: string}} ValueBody The body of a response with a value.
 * @typedef {Record<string, any>} Wire An operation in the format of the HTTP API.
 */

/** The causal context of a read that observed nothing. Used for 404 responses, which carry none. */
const NOTHING_OBSERVED = "01-01-";
const PAGE_SIZE = 100;
const MINIMAL = "return=minimal";
const UPDATE_OPTIONS = [...WRITE_OPTIONS, "expiresIn", "expiresAt", "ttlIfNone", "minimal"];

class Handle {
  #transport;
  #path;

  /**
   * An internal handle needs no bound methods.
   * @param {Transport} transport
   * @param {string} type
   * @param {string} key
   */
  constructor(transport, type, key, isInternal = false) {
    this.type = type;
    this.key = key;
    this.#transport = transport;
    this.#path = `/v1/data/${type}/${segment(key)}`;
    if (!isInternal) bindMethods(this);
  }

  async get(/** @type {Options | undefined} */ options) {
    const local = options === undefined ? this.#transport.readLocally(this.#path, this.key) : undefined;
    return this.#value((local ?? (await this._ask({}, options))).json);
  }

  async read(/** @type {Options} */ options = {}) {
    const { json, headers } = await this._ask({}, options);
    const observed = headers?.get("dayfly-context") ?? (json ? undefined : NOTHING_OBSERVED);
    const reading = { value: this.#value(json), exists: json !== undefined, expiresAt: json?.expires_at, observed };
    return json?.locked ? { ...reading, locked: json.locked } : reading;
  }

  async until(/** @type {unknown} */ value, /** @type {Options | undefined} */ options) {
    return this.#value((await this._ask({ until: stringify(value) }, options)).json);
  }

  watch(/** @type {Options | undefined} */ options) {
    return this._watch({}, (/** @type {ValueBody | undefined} */ json) => this.#value(json), options);
  }

  async delete(/** @type {Options} */ options = {}) {
    checkOptions(options, WRITE_OPTIONS);
    await this.#transport.send(
      { method: "DELETE", path: this.#path, write: true, claims: [{ key: this.key }] },
      options,
    );
  }

  expire(/** @type {UpdateOptions | undefined} */ options) {
    return this._expire(true, options);
  }

  async ttls(/** @type {Options} */ options = {}) {
    checkOptions(options, READ_OPTIONS);
    // A later write must not change the key between two pages.
    return this.#transport.inOrder([{ key: this.key, mode: READ }], options, async (turn) => {
      const step = asStep(options, turn);
      const ttls = [];
      for (let /** @type {string | undefined} */ after = ""; after !== undefined;) {
        const { json } = await this._ask({ ttls: true, after }, step);
        for (const { expires_at: expiresAt, ...item } of json?.ttls ?? []) ttls.push({ ...item, expiresAt });
        after = json?.next ?? undefined;
      }
      return ttls;
    });
  }

  /** `target` is true for the whole key, or an array of elements or field names. */
  async _expire(/** @type {true | unknown[]} */ target, /** @type {UpdateOptions | undefined} */ options) {
    if (options?.expiresIn === undefined && options?.expiresAt === undefined) {
      throw new TypeError("expire needs the option expiresIn or expiresAt, as in {expiresIn: 60}");
    }
    return (await this._post("expire", target, options, options.minimal ? MINIMAL : "return=exists")).json?.exists;
  }

  /**
   * @param {Query} parameters
   * @param {(json: any) => unknown} pick
   * @param {Options | undefined} options
   */
  _watch(parameters, pick, options) {
    return watch(this.#transport, this.#path + query(parameters), pick, options);
  }

  _page(/** @type {ValueBody | undefined} */ json) {
    return { value: this.#value(json), next: json?.next };
  }

  _ask(/** @type {Query} */ parameters, /** @type {Options} */ options = {}) {
    checkOptions(options, "until" in parameters ? CALL_OPTIONS : READ_OPTIONS);
    const read = (/** @type {Options} */ step) => readWhole(this.#transport, this.#path, parameters, step);
    if ("until" in parameters || options[TURN]) return read(options);
    // If the value needs pages, the first request fails, and the later writes wait for all of them.
    return this.#transport.inOrder(
      [{ key: this.key, mode: READ }],
      options,
      (turn) => read(asStep(options, turn)),
      true,
    );
  }

  /**
   * Sends an operation, and returns the response.
   * @param {string} operation
   * @param {unknown} argument
   * @param {UpdateOptions} options
   * @param {string} [prefer] What to return instead of the new value.
   */
  _post(operation, argument, options, prefer) {
    checkOptions(options, UPDATE_OPTIONS);
    if (argument === undefined) throw new TypeError(`${operation} needs a value`);
    return this._send(withExpiry({ [operation]: argument }, options), options, prefer);
  }

  /**
   * Sends an operation in the format of the HTTP API, with options that have been checked.
   * @param {Wire} body
   * @param {UpdateOptions} options
   * @param {string} [prefer]
   */
  _send(body, options, prefer) {
    const claims = [{ key: this.key, mode: modeOf(this.type, body) }];
    const readRest = (/** @type {ValueBody} */ json) => this.#readRest(json, options);
    return this.#transport.send(
      { method: "POST", path: this.#path, body, write: true, prefer, claims, readRest },
      options,
    );
  }

  async #readRest(/** @type {ValueBody} */ json, /** @type {Options} */ { signal, deadlineMs }) {
    try {
      await readRest(this.#transport, this.#path, json, {}, { signal, deadlineMs, fresh: false });
    } catch (cause) {
      throw valueUnread(cause);
    }
  }

  /**
   * @param {string} operation
   * @param {unknown} argument
   * @param {UpdateOptions} options
   */
  async _write(operation, argument, options = {}) {
    // If each write returned a whole collection, filling one would take quadratic time.
    const isMinimal = options?.minimal ?? this instanceof Collection;
    const { json } = await this._post(operation, argument, options, isMinimal ? MINIMAL : undefined);
    return isMinimal ? undefined : this.#value(json);
  }

  #value(/** @type {ValueBody | undefined} */ json) {
    return json?.value ?? this._empty();
  }

  /** @returns {unknown} The value of a missing key. */
  _empty() {
    return this.type === "mvregister" ? [] : null;
  }
}

export class GrowingCounter extends Handle {
  _empty() {
    return 0;
  }

  increment(/** @type {Numeric | undefined} */ amount, /** @type {UpdateOptions | undefined} */ options) {
    return this._write("increment", amount === undefined ? 1 : amount, options);
  }
}

export class Counter extends GrowingCounter {
  decrement(/** @type {Numeric | undefined} */ amount, /** @type {UpdateOptions | undefined} */ options) {
    return this._write("decrement", amount === undefined ? 1 : amount, options);
  }
}

export class BoundedCounter extends Counter {
  unlock(/** @type {UpdateOptions | undefined} */ options) {
    return this._write("unlock", true, options);
  }
}

/** A set, map or pair. These reads work on values of any size. */
class Collection extends Handle {
  _empty() {
    return this instanceof GrowingSet ? [] : {};
  }

  async size(/** @type {Options | undefined} */ options) {
    return (await this._ask({ size: true }, options)).json.size;
  }

  async has(/** @type {unknown} */ item, /** @type {Options | undefined} */ options) {
    return (await this.hasEach([item], options))[0];
  }

  async hasEach(/** @type {unknown[]} */ items, /** @type {Options | undefined} */ options) {
    return (await this._ask({ contains: stringify(items) }, options)).json.contains;
  }

  async page(/** @type {PageOptions} */ { limit = PAGE_SIZE, after, ...options } = {}) {
    return this._page((await this._ask({ limit, after }, options)).json);
  }

  async *pages(/** @type {PageOptions} */ options = {}) {
    do {
      const { value, next } = await this.page(options);
      if (Object.keys(value).length > 0) yield value;
      options = { ...options, after: next };
    } while (options.after);
  }

  expireItems(/** @type {unknown[]} */ items, /** @type {UpdateOptions | undefined} */ options) {
    return this._expire(items, options);
  }

  watchSize(/** @type {Options | undefined} */ options) {
    return this._watch({ size: true }, ({ size }) => size, options);
  }

  watchHas(/** @type {unknown} */ item, /** @type {Options | undefined} */ options) {
    return this._watch({ contains: stringify([item]) }, ({ contains }) => contains[0], options);
  }

  watchPage(/** @type {PageOptions} */ { limit = PAGE_SIZE, after, ...options } = {}) {
    return this._watch({ limit, after }, (/** @type {ValueBody | undefined} */ json) => this._page(json), options);
  }
}

export class GrowingSet extends Collection {
  add(/** @type {unknown[]} */ elements, /** @type {UpdateOptions | undefined} */ options) {
    return this._write("add", elements, options);
  }
}

export class ElementSet extends GrowingSet {
  remove(/** @type {unknown[]} */ elements, /** @type {UpdateOptions | undefined} */ options) {
    return this._write("remove", elements, options);
  }
}

export class Register extends Handle {
  set(/** @type {unknown} */ value, /** @type {UpdateOptions | undefined} */ options) {
    return this._write("set", value, options);
  }
}

export class Flag extends Handle {
  _empty() {
    return false;
  }

  enable(/** @type {UpdateOptions | undefined} */ options) {
    return this._write("enable", true, options);
  }

  disable(/** @type {UpdateOptions | undefined} */ options) {
    return this._write("disable", true, options);
  }
}

export class FieldMap extends Collection {
  update(/** @type {unknown} */ fields, /** @type {UpdateOptions | undefined} */ options) {
    return this._write("update", fields, options);
  }

  remove(/** @type {string[]} */ names, /** @type {UpdateOptions | undefined} */ options) {
    return this._write("remove", names, options);
  }

  async fields(/** @type {string[]} */ names, /** @type {Options | undefined} */ options) {
    return (await this._ask({ fields: stringify(names) }, options)).json?.value ?? {};
  }

  async top(/** @type {number} */ count, /** @type {RankOptions} */ { order, ...options } = {}) {
    return (await this._ask({ top: String(count), order }, options)).json?.top ?? [];
  }

  async rank(/** @type {string} */ field, /** @type {RankOptions} */ { order, ...options } = {}) {
    return toStanding((await this._ask({ rank: rankedName(field), order }, options)).json);
  }

  watchTop(/** @type {number} */ count, /** @type {RankOptions} */ { order, ...options } = {}) {
    return this._watch({ top: String(count), order }, ({ top }) => top, options);
  }

  watchRank(/** @type {string} */ field, /** @type {RankOptions} */ { order, ...options } = {}) {
    return this._watch({ rank: rankedName(field), order }, toStanding, options);
  }
}

export class Pair extends Collection {
  fst(/** @type {unknown} */ operation, /** @type {UpdateOptions | undefined} */ options) {
    return this._write("fst", operation, options);
  }

  snd(/** @type {unknown} */ operation, /** @type {UpdateOptions | undefined} */ options) {
    return this._write("snd", operation, options);
  }
}

/**
 * Converts an operation to the JSON format of the HTTP API. Other validation is left to the server.
 */
export function toWire(/** @type {unknown} */ operation) {
  if (!isObject(operation)) throw new TypeError("an operation must be an object");
  const { expiresIn, expiresAt, ttlIfNone, ...change } = operation;
  return withExpiry(change, { expiresIn, expiresAt, ttlIfNone });
}

/** @type {(change: Wire, expiry: import("../../index.js").Expiry) => Wire} */
function withExpiry(change, { expiresIn, expiresAt, ttlIfNone }) {
  const deadline = expiresAt instanceof Date ? expiresAt.getTime() : expiresAt;
  /** @type {Wire} */
  const wire = { expires_in: expiresIn, expires_at: deadline, ...change };
  if (ttlIfNone !== undefined && ttlIfNone !== false) wire.ttl_if_none = ttlIfNone;
  const amount = wire.increment ?? wire.decrement;
  if (Number.isInteger(amount) && !Number.isSafeInteger(amount)) {
    throw new TypeError(`${amount} is not a safe integer and may have been rounded; pass a bigint`);
  }
  if (isObject(wire.update)) {
    wire.update = Object.fromEntries(Object.entries(wire.update).map(([name, field]) => [name, toWire(field)]));
  }
  if (isObject(wire.fst)) wire.fst = toWire(wire.fst);
  if (isObject(wire.snd)) wire.snd = toWire(wire.snd);
  return wire;
}

/**
 * Checks the argument of `rank`. An undefined one would be left out of the query.
 * @param {unknown} name
 */
export function rankedName(name) {
  if (typeof name !== "string") throw new TypeError("rank needs the name of a field or key");
  return name;
}

/** @param {{rank: number | null, score: unknown, of: number}} body */
export function toStanding({ rank, score, of }) {
  return rank === null ? null : { rank, score, of };
}
