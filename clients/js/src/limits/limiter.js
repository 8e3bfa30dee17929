import { bindMethods } from "../base/bind.js";
import { keyFor } from "../base/bounds.js";
import { checkOptions } from "../base/error.js";
import { asStep, COUNT, READ } from "../calls/claims.js";
import { FRESH } from "../calls/fresh.js";
import { bestEffort, urgent } from "../calls/policy.js";
import { CALL_OPTIONS, READ_OPTIONS } from "../calls/transport.js";
import { HoldingWindow } from "./held-hits.js";
import { claimScope } from "./scopes.js";
import { FixedWindow, SlidingWindow, total } from "./windows.js";

/**
 * @typedef {import("../../index.js").HitOptions} HitOptions
 * @typedef {import("../../index.js").LimitDecision} LimitDecision
 * @typedef {import("../../index.js").ReadOptions} ReadOptions
 * @typedef {import("./windows.js").Slot} Slot
 */

const WINDOWS = { fixed: FixedWindow, sliding: SlidingWindow };
const FULL_KEYS_MAX = 10_000;
const PLAIN_HIT = { cost: 1, read: asStep(urgent()), write: asStep(bestEffort()) };

/** @type {WeakMap<object, Map<any, number>>} The keys that have reached their limit, with the end of their window. */
const fullKeysByClient = new WeakMap();

/** A rate limiter. Its methods are documented in index.d.ts. */
export class Limiter {
  #limit;
  #window;
  #isFixed;
  #isFresh;
  #fullUntil;

  /**
   * @param {object} db
   * @param {string} name
   * @param {import("../../index.js").LimiterOptions} options
   */
  constructor(db, name, options) {
    checkOptions(options, ["limit", "windowMs", "algorithm"]);
    const { limit, windowMs, algorithm = "fixed" } = options;
    if (typeof name !== "string" || name === "") throw new TypeError("a limiter's name must be a non-empty string");
    if (!Object.hasOwn(WINDOWS, algorithm)) throw new TypeError('algorithm must be "fixed" or "sliding"');
    checkPositive("limit", limit);
    checkPositive("windowMs", windowMs);
    if (!claimScope(db, `${algorithm} ${name}/`, windowMs)) {
      throw new TypeError(`a limiter named ${name} exists with another window; give each limit its own name`);
    }
    this.#limit = limit;
    this.#isFixed = algorithm === "fixed";
    this.#isFresh = Reflect.get(db, FRESH);
    this.#fullUntil = fullKeysByClient.get(db) ?? new Map();
    fullKeysByClient.set(db, this.#fullUntil);
    const client = /** @type {import("../../index.js").Dayfly} */ (db);
    this.#window = (/** @type {string} */ id) => {
      if (typeof id !== "string") throw new TypeError(`the id to limit must be a string, not ${typeof id}`);
      return new HoldingWindow(db, new WINDOWS[algorithm](client, keyFor(`${name}/`, id), windowMs));
    };
    bindMethods(this);
  }

  async hit(/** @type {string} */ id, /** @type {HitOptions | undefined} */ options) {
    const { cost, read, write } = this.#prepare(options);
    const window = this.#window(id);
    if (!this.#mustReadFirst(window.key, cost, read)) {
      return await window.asOneCall(COUNT, write, (step) => this.#count(window, cost, step));
    }
    return await window.inOrder(COUNT, write, async (turn) => {
      const before = await window.read(asStep(read, turn));
      if (total(before) + cost <= this.#limit) return this.#count(window, cost, asStep(write, turn));
      return this.#noteIfFull(window.key, this.#decide(before, cost));
    });
  }

  /**
   * @param {HoldingWindow} window
   * @param {number} cost
   * @param {import("../../index.js").WriteOptions} write
   */
  async #count(window, cost, write) {
    const { key } = window;
    const { slots, endsAt } = await window.add(cost, write);
    if (total(slots) <= this.#limit) return this.#noteIfFull(key, this.#decide(slots, 0));
    // Other hits have used up the limit.
    this.#noteIfFull(key, this.#decide(slots, cost));
    await window.refund(cost, endsAt, write);
    for (const slot of slots) if (slot.endsAt === endsAt) slot.count -= cost;
    return this.#decide(slots, cost);
  }

  /**
   * A read keeps a rejected hit from being counted until its refund. That count changes no decision
   * if a fixed window is already full, so only a flood of such hits needs the read, to avoid writes.
   */
  #mustReadFirst(/** @type {string} */ key, /** @type {number} */ cost, /** @type {ReadOptions} */ { fresh }) {
    if (!this.#isFixed || cost > 1 || (fresh ?? this.#isFresh)) return true;
    return this.#fullUntil.size > 0 && Date.now() < (this.#fullUntil.get(key) ?? 0);
  }

  #noteIfFull(/** @type {string} */ key, /** @type {LimitDecision} */ decision) {
    if (this.#isFixed && decision.remaining === 0) this.#fullUntil.set(key, decision.resetAt);
    else if (this.#fullUntil.size > 0) this.#fullUntil.delete(key);
    if (this.#fullUntil.size > FULL_KEYS_MAX) this.#fullUntil.delete(this.#fullUntil.keys().next().value);
    return decision;
  }

  async peek(/** @type {string} */ id, /** @type {HitOptions | undefined} */ options) {
    const { cost, read } = this.#prepare(options);
    const window = this.#window(id);
    return this.#decide(await window.asOneCall(READ, read, (step) => window.read(step)), cost);
  }

  /** Returns the cost of a hit, and the options of its requests. */
  #prepare(/** @type {HitOptions | undefined} */ options) {
    if (options === undefined) return PLAIN_HIT;
    checkOptions(options, [...READ_OPTIONS, "cost"]);
    const { cost = 1, ...call } = options;
    checkPositive("cost", cost);
    if (cost > this.#limit) throw new TypeError(`a cost of ${cost} can never fit in the limit of ${this.#limit}`);
    return { cost, read: urgent(call), write: bestEffort(call) };
  }

  async reset(/** @type {string} */ id, /** @type {import("../../index.js").CallOptions} */ options = {}) {
    checkOptions(options, CALL_OPTIONS);
    await this.#window(id).delete(bestEffort(options));
  }

  /**
   * Decides whether `cost` more hits fit beside those in `slots`.
   * @returns {LimitDecision}
   */
  #decide(/** @type {Slot[]} */ slots, /** @type {number} */ cost) {
    const now = Date.now();
    const remaining = Math.max(0, this.#limit - total(slots));
    let excess = total(slots) + cost - this.#limit;
    let retryAfterMs = 0;
    for (const { count, endsAt } of slots) {
      if (excess > 0) retryAfterMs = Math.max(1, endsAt - now);
      excess -= count;
    }
    const resetAt = slots.at(-1)?.endsAt ?? now;
    return { allowed: cost <= remaining, limit: this.#limit, remaining, resetAt, retryAfterMs };
  }
}

function checkPositive(/** @type {string} */ name, /** @type {number} */ value) {
  if (!Number.isSafeInteger(value) || value < 1) throw new TypeError(`${name} must be an integer above 0`);
}
