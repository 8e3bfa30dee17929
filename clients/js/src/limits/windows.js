// Counts hits per time window. The Python client stores the same data, in `_limiter.py`.

import { INTERNAL_COUNTER } from "../api/handles.js";
import { bestEffort } from "../calls/policy.js";

/**
 * @typedef {{count: number, endsAt: number}} Slot Hits that stop counting at the same time.
 * @typedef {{slots: Slot[], endsAt: number}} Addition
 * The slots after a hit, oldest first, and the end of the slot that holds the hit.
 * @typedef {import("../../index.js").Dayfly} Dayfly
 * @typedef {import("../../index.js").CallOptions} CallOptions
 */

/** The number of slots in a sliding window. */
const SLOTS = 10;
/** Hits that would count this much longer than a window were counted with a longer one. */
const SKEW_MS = 5000;

/** Returns the number of hits in all slots. */
export function total(/** @type {Slot[]} */ slots) {
  return slots.reduce((sum, { count }) => sum + count, 0);
}

/** One counter, whose TTL starts with the first hit. */
export class FixedWindow {
  constructor(/** @type {Dayfly} */ db, /** @type {string} */ key, /** @type {number} */ windowMs) {
    /** @type {import("../api/handles.js").Counter} */
    this.handle = Reflect.get(db, INTERNAL_COUNTER)?.(key) ?? db.pncounter(key);
    this.windowMs = windowMs;
  }

  /** @returns {Promise<Slot[]>} */
  async read(/** @type {CallOptions} */ options = {}) {
    const { value, expiresAt } = await this.handle.read(options);
    if (value <= 0) return [];
    // A race with a deletion can remove the TTL, and a full counter would then stay full forever.
    if (expiresAt === undefined) await this.handle.expire({ ...bestEffort(options), ...this.#ttl() });
    const endsAt = expiresAt ?? Date.now() + this.windowMs;
    return [{ count: Number(value), endsAt: this.#isTooLong(endsAt) ? await this.#shorten(options) : endsAt }];
  }

  /** @returns {Promise<Addition>} */
  async add(/** @type {number} */ cost, /** @type {CallOptions} */ options = {}) {
    const hit = { expires_in: this.windowMs / 1000, increment: cost, ttl_if_none: true };
    const count = (await this.handle._send(hit, options)).json;
    // The response to a retry has no value if the window has ended since the first attempt.
    let endsAt = count.expires_at ?? Date.now();
    if (this.#isTooLong(endsAt)) endsAt = await this.#shorten(options);
    return { slots: [{ count: Math.max(cost, Number(count.value)), endsAt }], endsAt };
  }

  async refund(/** @type {number} */ cost, /** @type {number} */ endsAt, /** @type {CallOptions} */ options = {}) {
    // A deadline in the past keeps the refund out of the next window.
    const write = { ...options, expiresAt: endsAt, ttlIfNone: true };
    const count = await this.handle.decrement(cost, write).catch(ignorePastDeadline);
    // If another process has reset the key since the hit, a negative count would allow extra hits.
    if (count < 0) await this.handle.increment(cost, write).catch(ignorePastDeadline);
  }

  #isTooLong(/** @type {number} */ endsAt) {
    return endsAt > Date.now() + this.windowMs + SKEW_MS;
  }

  /** Applies this window to a counter that began with a longer one, and returns its new end. */
  async #shorten(/** @type {CallOptions} */ options) {
    // With a relative TTL, a client whose clock is slow would extend the window with every hit.
    const expiresAt = Date.now() + this.windowMs;
    await this.handle.expire({ ...bestEffort(options), expiresAt }).catch(ignorePastDeadline);
    return expiresAt;
  }

  #ttl() {
    return { expiresIn: this.windowMs / 1000, ttlIfNone: true };
  }
}

/** A map with one counter per slot, named by the slot's `endsAt`. TTLs only remove old slots. */
export class SlidingWindow {
  #slotMs;

  constructor(/** @type {Dayfly} */ db, /** @type {string} */ key, /** @type {number} */ windowMs) {
    this.handle = db.map(key);
    this.windowMs = windowMs;
    this.#slotMs = Math.ceil(windowMs / SLOTS);
  }

  async read(/** @type {CallOptions} */ options) {
    return this.#currentSlots(await this.handle.get(options));
  }

  /** @returns {Promise<Addition>} */
  async add(/** @type {number} */ cost, /** @type {CallOptions} */ options) {
    const endsAt = Math.ceil(Date.now() / this.#slotMs) * this.#slotMs + this.windowMs;
    const fields = await this.handle.update(this.#slot(endsAt, { increment: cost }), { ...options, minimal: false });
    return { slots: this.#currentSlots(fields), endsAt };
  }

  async refund(/** @type {number} */ cost, /** @type {number} */ endsAt, /** @type {CallOptions} */ options) {
    await this.handle.update(this.#slot(endsAt, { decrement: cost }), options);
  }

  #slot(/** @type {number} */ endsAt, /** @type {{increment: number} | {decrement: number}} */ change) {
    const expiresIn = (this.windowMs + this.#slotMs) / 1000;
    return { [endsAt]: { type: /** @type {const} */ ("pncounter"), ...change, expiresIn, ttlIfNone: true } };
  }

  /** @returns {Slot[]} */
  #currentSlots(/** @type {import("../../index.js").Fields} */ fields) {
    const now = Date.now();
    const latest = now + this.windowMs + this.#slotMs + SKEW_MS;
    return Object.entries(fields)
      .map(([name, field]) => ({ count: Number(field.pncounter), endsAt: Number(name) }))
      .filter(({ count, endsAt }) => count > 0 && endsAt > now && endsAt <= latest)
      .sort((a, b) => a.endsAt - b.endsAt);
  }
}

/** A replica rejects a deadline that has passed. */
function ignorePastDeadline(/** @type {{code?: string}} */ error) {
  if (error.code !== "bad_value") throw error;
}
