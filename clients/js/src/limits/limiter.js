import { bindMethods } from "../base/bind.js";
import { keyFor } from "../base/bounds.js";
import { checkOptions } from "../base/error.js";
import { asStep, COUNT, READ } from "../calls/claims.js";
import { bestEffort, urgent } from "../calls/policy.js";
import { CALL_OPTIONS, READ_OPTIONS } from "../calls/transport.js";
import { FixedCounts, SlidingCounts } from "./counts.js";
import { claimScope } from "./tables.js";
import { total, Window } from "./window.js";

/**
 * @typedef {import("../../index.js").HitOptions} HitOptions
 * @typedef {import("../../index.js").LimitDecision} LimitDecision
 * @typedef {import("./window.js").Slot} Slot
 */

const COUNTS = { fixed: FixedCounts, sliding: SlidingCounts };
const PLAIN_HIT = { cost: 1, read: asStep(urgent()), write: asStep(bestEffort()) };

/** A rate limiter. Its methods are documented in index.d.ts. */
export class Limiter {
  #limit;
  #window;

  /**
   * @param {object} db
   * @param {string} name
   * @param {import("../../index.js").LimiterOptions} options
   */
  constructor(db, name, options) {
    checkOptions(options, ["limit", "windowMs", "algorithm"]);
    const { limit, windowMs, algorithm = "fixed" } = options;
    if (typeof name !== "string" || name === "") throw new TypeError("a limiter's name must be a non-empty string");
    if (!Object.hasOwn(COUNTS, algorithm)) throw new TypeError('algorithm must be "fixed" or "sliding"');
    checkPositive("limit", limit);
    checkPositive("windowMs", windowMs);
    if (!claimScope(db, `${algorithm} ${name}/`, windowMs)) {
      throw new TypeError(`a limiter named ${name} exists with another window; give each limit its own name`);
    }
    this.#limit = limit;
    this.#window = (/** @type {string} */ id) => {
      if (typeof id !== "string") throw new TypeError(`the id to limit must be a string, not ${typeof id}`);
      return new Window(db, new COUNTS[algorithm](db, keyFor(`${name}/`, id), windowMs));
    };
    bindMethods(this);
  }

  async hit(/** @type {string} */ id, /** @type {HitOptions | undefined} */ options) {
    const { cost, write } = this.#prepare(options);
    const window = this.#window(id);
    const hit = async (/** @type {import("../calls/claims.js").Turn} */ turn) => {
      const { slots, endsAt, isSkipped } = await window.add(cost, asStep(write, turn), this.#limit);
      if (isSkipped) return { ...this.#decide(slots, cost), allowed: false };
      if (total(slots) <= this.#limit) return this.#decide(slots, 0);
      // A replica's check misses held hits, and a retry may return those of other replicas.
      for (const slot of slots) if (slot.endsAt === endsAt) slot.count -= cost;
      const decision = this.#decide(slots, cost);
      await window.refund(cost, endsAt, asStep(write, turn));
      return decision;
    };
    return await window.inOrder(COUNT, write, hit);
  }

  async peek(/** @type {string} */ id, /** @type {HitOptions | undefined} */ options) {
    const { cost, read } = this.#prepare(options);
    const window = this.#window(id);
    return this.#decide(await window.inOrder(READ, read, (turn) => window.read(asStep(read, turn))), cost);
  }

  /** Returns the cost of a hit, and the options of its requests. */
  #prepare(/** @type {HitOptions | undefined} */ options) {
    if (options === undefined) return PLAIN_HIT;
    checkOptions(options, [...READ_OPTIONS, "cost"]);
    const { cost = 1, ...call } = options;
    checkPositive("cost", cost);
    if (cost > this.#limit) throw new TypeError(`a cost of ${cost} can never fit in the limit of ${this.#limit}`);
    return { cost, read: urgent(call), write: { ...bestEffort(call), fresh: call.fresh } };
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
