// The keys that count hits per time window. The Python client stores the same data.

import { Counter, FieldMap } from "../api/handles.js";
import { internals } from "../api/internals.js";
import { ignoring } from "../base/error.js";
import { bestEffort } from "../calls/policy.js";

/**
 * @typedef {import("./window.js").Slot} Slot
 * @typedef {import("./window.js").Change} Change
 * @typedef {import("../calls/policy.js").Options} Options
 */

/** The number of slots in a sliding window. */
const SLOTS = 10;
/** Hits that would count this much longer than a window were counted with a longer one. */
const SKEW_MS = 5000;

/** One counter, whose TTL starts with the first hit. */
export class FixedCounts {
  constructor(/** @type {object} */ db, /** @type {string} */ key, /** @type {number} */ windowMs) {
    this.handle = new Counter(internals(db).transport, "pncounter", key, true);
    this.windowMs = windowMs;
  }

  async read(/** @type {Options} */ options) {
    return this.#slotsOf(await this.handle.read(options), options);
  }

  /** @returns {Promise<Slot[]>} */
  async #slotsOf(
    /** @type {{value: number, expiresAt?: number}} */ { value, expiresAt },
    /** @type {Options} */ options,
  ) {
    if (value <= 0) return [];
    // A race with a deletion can remove the TTL, and a full counter would then stay full forever.
    const ttl = { expiresIn: this.windowMs / 1000, ttlIfNone: true };
    if (expiresAt === undefined) await this.handle.expire({ ...bestEffort(options), ...ttl });
    const endsAt = expiresAt ?? Date.now() + this.windowMs;
    return [{ count: Number(value), endsAt: this.#isTooLong(endsAt) ? await this.#shorten(options) : endsAt }];
  }

  /** @type {import("./window.js").Counts["add"]} */
  async add(cost, options, prefer) {
    const hit = { expires_in: this.windowMs / 1000, increment: cost, ttl_if_none: true };
    const count = (await this.handle._send(hit, options, prefer)).json;
    if (count.skipped) {
      const slots = await this.#slotsOf({ value: count.value, expiresAt: count.expires_at }, options);
      return { slots, endsAt: slots[0].endsAt, isSkipped: true };
    }
    // The response to a retry has no value if the window has ended since the first attempt.
    let endsAt = count.expires_at ?? Date.now();
    if (this.#isTooLong(endsAt)) endsAt = await this.#shorten(options);
    return { slots: [{ count: Math.max(cost, Number(count.value)), endsAt }], endsAt };
  }

  async change(/** @type {Change} */ change, /** @type {number} */ endsAt, /** @type {Options} */ options) {
    // A deadline in the past keeps a refund out of the next window.
    return (await this.handle._send({ ...change, expires_at: endsAt, ttl_if_none: true }, options)).json.value;
  }

  #isTooLong(/** @type {number} */ endsAt) {
    return endsAt > Date.now() + this.windowMs + SKEW_MS;
  }

  /** Applies this window to a counter that began with a longer one, and returns its new end. */
  async #shorten(/** @type {Options} */ options) {
    // With a relative TTL, a client whose clock is slow would extend the window with every hit.
    const expiresAt = Date.now() + this.windowMs;
    // A replica rejects a deadline that has passed.
    await this.handle.expire({ ...bestEffort(options), expiresAt }).catch(ignoring("bad_value"));
    return expiresAt;
  }
}

/** A map with one counter per slot, named by the slot's `endsAt`. TTLs only remove old slots. */
export class SlidingCounts {
  #slotMs;

  constructor(/** @type {object} */ db, /** @type {string} */ key, /** @type {number} */ windowMs) {
    this.handle = new FieldMap(internals(db).transport, "map", key, true);
    this.windowMs = windowMs;
    this.#slotMs = Math.ceil(windowMs / SLOTS);
  }

  async read(/** @type {Options} */ options) {
    return slotsWithin(await this.handle.get(options), this.#currentEnds());
  }

  /** @type {import("./window.js").Counts["add"]} */
  async add(cost, options, prefer) {
    const endsAt = Math.ceil(Date.now() / this.#slotMs) * this.#slotMs + this.windowMs;
    const ends = this.#currentEnds();
    const ceiling = prefer && `${prefer}, count-fields=${ends.first}-${ends.last}`;
    const { value, skipped } = await this.#update({ increment: cost }, endsAt, options, ceiling);
    return { slots: slotsWithin(value, ends), endsAt, isSkipped: skipped };
  }

  async change(/** @type {Change} */ change, /** @type {number} */ endsAt, /** @type {Options} */ options) {
    return (await this.#update(change, endsAt, options)).value[endsAt]?.pncounter;
  }

  /**
   * @param {Change} change
   * @param {number} endsAt
   * @param {Options} options
   * @param {string} [prefer]
   */
  async #update(change, endsAt, options, prefer) {
    const slot = { type: "pncounter", ...change, expires_in: (this.windowMs + this.#slotMs) / 1000, ttl_if_none: true };
    return (await this.handle._send({ update: { [endsAt]: slot } }, options, prefer)).json;
  }

  /** Returns the range of the ends of the slots that count now. */
  #currentEnds() {
    const now = Date.now();
    return { first: now + 1, last: now + this.windowMs + this.#slotMs + SKEW_MS };
  }
}

/**
 * @param {import("../../index.js").Fields} fields
 * @param {{first: number, last: number}} ends
 * @returns {Slot[]}
 */
function slotsWithin(fields, { first, last }) {
  return Object.entries(fields)
    .map(([name, field]) => ({ count: Number(field.pncounter), endsAt: Number(name) }))
    .filter(({ count, endsAt }) => count > 0 && endsAt >= first && endsAt <= last)
    .sort((a, b) => a.endsAt - b.endsAt);
}
