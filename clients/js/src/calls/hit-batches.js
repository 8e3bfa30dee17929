// Sends the concurrent hits of rate limiters as one write, with one idempotency key and one retry
// loop. Other writes cannot share a key, because their callers may retry them with it.

import { DayflyError, isControlFlow, valueUnread } from "../base/error.js";
import { timing } from "../base/time.js";
import { isRejection } from "../wire/exchanges.js";
import { Pacer } from "../wire/pacer.js";
import { asStep } from "./claims.js";
import { forRead, QUEUED_MS, TICKET } from "./policy.js";

/**
 * @typedef {import("./policy.js").Options} Options
 * @typedef {{expires_in: number, increment: number, ttl_if_none: true}} Hit In the format of the HTTP API.
 * @typedef {Hit & {type: "pncounter", key: string}} Operation
 * @typedef {{value?: number | bigint, expires_at?: number}} Count A counter right after a hit.
 *
 * @typedef {object} Member A hit in a batch.
 * @property {number} index That of its key's operation.
 * @property {number} upTo The part of that operation's amount that this hit completes.
 * @property {(count: Count | undefined) => void} resolve
 * @property {(error: unknown) => void} reject
 */

/** The length of an operation, apart from its key. */
const OPERATION_LENGTH = 80;

/** The hits of one request. Those on the same key add up to one operation. */
class Batch {
  /** @type {Operation[]} */
  operations = [];
  /** @type {Member[]} */
  members = [];
  length = 0;
  began = timing.now();
  /** @type {Map<string, number>} */
  #indices = new Map();

  /**
   * @param {string} path That of the first hit's key.
   * @param {Options} options
   */
  constructor(path, options) {
    this.path = path;
    this.options = options;
  }

  /** @returns {Promise<Count | undefined>} */
  add(/** @type {string} */ key, /** @type {Hit} */ hit) {
    const index = this.#indices.get(key) ?? this.#addOperation(key, hit);
    const upTo = (this.operations[index].increment += hit.increment);
    return new Promise((resolve, reject) => this.members.push({ index, upTo, resolve, reject }));
  }

  #addOperation(/** @type {string} */ key, /** @type {Hit} */ { expires_in, ttl_if_none }) {
    this.#indices.set(key, this.operations.length);
    this.length += key.length + OPERATION_LENGTH;
    return this.operations.push({ type: "pncounter", key, expires_in, increment: 0, ttl_if_none }) - 1;
  }

  /** Returns to each hit the count that it would have got alone, from those after the whole batch. */
  resolve(/** @type {Count[]} */ counts) {
    for (const { index, upTo, resolve } of this.members) {
      const { value = 0, expires_at } = counts[index];
      resolve({ value: Number(value) - (this.operations[index].increment - upTo), expires_at });
    }
  }

  reject(/** @type {unknown} */ error) {
    if (this.members.length > 1 && mayBeOfAnotherHit(error)) for (const { resolve } of this.members) resolve(undefined);
    else for (const { reject } of this.members) reject(error);
  }

  /** Returns the options of a further request, which shares the deadline. */
  laterOptions() {
    return asStep(this.options, timing.now() - this.began);
  }
}

export class HitBatches {
  #transport;
  #pacer;
  /** @type {Batch | undefined} */
  #open;

  constructor(/** @type {import("./transport.js").Transport} */ transport, /** @type {boolean} */ isLocal) {
    this.#transport = transport;
    this.#pacer = new Pacer(() => this.#sendOpen(), isLocal);
  }

  /**
   * Puts a hit into a batch, or returns undefined if its options do not allow that. The promise
   * resolves to undefined if the batch was rejected, perhaps because of another hit.
   * @param {{key: string, path: string}} counter
   * @param {Hit} hit
   * @param {Options} options Those of a best-effort write that has not waited for its turn.
   */
  add({ key, path }, hit, options) {
    if (options.signal || options.onRetry || options[QUEUED_MS] !== 0 || options[TICKET]) return undefined;
    if (!this.#open) this.#pacer.schedule();
    const batch = (this.#open ??= new Batch(path, options));
    if (batch.options.deadlineMs !== options.deadlineMs) return undefined;
    const count = batch.add(key, hit);
    if (this.#pacer.isFull(batch.members.length, batch.length)) this.#sendOpen();
    return count;
  }

  #sendOpen() {
    const batch = this.#open;
    this.#open = undefined;
    if (!batch) return;
    this.#pacer
      .track(batch.operations.length === 1 ? this.#sendOne(batch) : this.#sendMany(batch))
      .then((counts) => batch.resolve(counts))
      .catch((error) => batch.reject(error));
  }

  /** @returns {Promise<Count[]>} */
  async #sendOne(/** @type {Batch} */ { path, operations, options }) {
    const [{ expires_in, increment, ttl_if_none }] = operations;
    const request = { method: "POST", path, body: { expires_in, increment, ttl_if_none }, write: true, isAlone: true };
    return [(await this.#transport.send(request, options)).json];
  }

  /** @returns {Promise<Count[]>} */
  async #sendMany(/** @type {Batch} */ batch) {
    const [body, prefer] = [batch.operations, "return=values"];
    const request = { method: "POST", path: "/v1/batch", body, write: true, prefer, isAlone: true };
    const { values } = (await this.#transport.send(request, batch.options)).json;
    // The server omits the values if they are too large.
    return values ?? this.#read(batch);
  }

  /** @returns {Promise<Count[]>} */
  async #read(/** @type {Batch} */ batch) {
    const request = {
      method: "POST",
      path: "/v1/read",
      body: batch.operations.map(({ type, key }) => ({ type, key })),
    };
    try {
      return (await this.#transport.send(request, { ...forRead(batch.laterOptions()), fresh: false })).json.values;
    } catch (cause) {
      throw valueUnread(cause);
    }
  }
}

/** A framework must also interrupt each call in that call's own context. */
function mayBeOfAnotherHit(/** @type {unknown} */ error) {
  if (!(error instanceof DayflyError)) return isControlFlow(error);
  return error.outcome === "refused" && error.status !== undefined && isRejection(error.status);
}
