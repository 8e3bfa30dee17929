// What all kinds of rate limit windows share. Python has the same in `_limit_windows.py`.
//
// Late in a long broker outage, a replica rejects hits with `busy`. They are then held: they count
// in this process, and are sent with the key's next hit.

import { internals } from "../api/internals.js";
import { ignoring } from "../base/error.js";
import { asStep } from "../calls/claims.js";
import { remember } from "./tables.js";

/**
 * @typedef {{count: number, endsAt: number}} Slot Hits that stop counting at the same time.
 * @typedef {{slots: Slot[], endsAt: number, isSkipped?: boolean}} Addition
 * The slots after a hit, oldest first, and the end of the slot that holds it unless it was skipped.
 * @typedef {Slot & {sending: number}} Held Hits that no replica has; `sending` are in a request.
 * @typedef {import("../calls/policy.js").Options} Options
 *
 * @typedef {object} Counts How a kind of window stores its hits.
 * @property {{type: string, key: string, delete: (options: Options) => Promise<void>}} handle
 * @property {number} windowMs
 * @property {(options: Options) => Promise<Slot[]>} read
 * @property {(cost: number, options: Options, prefer?: string) => Promise<Addition>} add
 * @property {(change: Change, endsAt: number, options: Options) => Promise<number>} change Returns the slot's count.
 * @typedef {{increment: number} | {decrement: number}} Change
 */

/** Returns the number of hits in all slots. */
export function total(/** @type {Slot[]} */ slots) {
  return slots.reduce((sum, { count }) => sum + count, 0);
}

export class Window {
  #transport;
  #allHeld;
  #counts;

  constructor(/** @type {object} */ db, /** @type {Counts} */ counts) {
    this.#transport = internals(db).transport;
    this.#allHeld = internals(db).limits.held;
    this.#counts = counts;
    this.key = counts.handle.key;
    this.name = `${counts.handle.type}/${this.key}`;
  }

  /**
   * See `Transport.inOrder`.
   * @template T
   * @param {string | undefined} mode
   * @param {Options} options
   * @param {(turn: import("../calls/claims.js").Turn) => Promise<T>} task
   */
  inOrder(mode, options, task, startsAtOnce = true) {
    // Earlier calls may change the held hits, so the task must not start before they have finished.
    return this.#transport.inOrder([{ key: this.key, mode }], options, task, startsAtOnce && !this.#held());
  }

  async read(/** @type {Options} */ options) {
    return this.#withHeld(await this.#counts.read(options));
  }

  /**
   * Counts a hit. The replica skips it if it does not fit in `limit`.
   * @param {number} cost
   * @param {Options} options
   * @param {number} [limit]
   * @returns {Promise<Addition>}
   */
  async add(cost, options, limit) {
    const held = this.#held() ?? { count: 0, sending: 0 };
    const unsent = held.count - held.sending;
    held.sending += unsent;
    try {
      const prefer = limit === undefined ? undefined : `if-at-most=${Math.max(0, limit - cost - unsent)}`;
      const added = await this.#counts.add(cost + unsent, options, prefer);
      if (!added.isSkipped) held.count -= unsent;
      return { ...added, slots: this.#withHeld(added.slots) };
    } catch (error) {
      if (error.code !== "busy") throw error;
    } finally {
      held.sending -= unsent;
    }
    const { confirm: _, ...read } = options;
    const slots = await this.#counts.read(read);
    const { endsAt } = this.#hold(cost, slots.at(-1)?.endsAt ?? Date.now() + this.#counts.windowMs);
    return { slots: this.#withHeld(slots), endsAt };
  }

  async refund(/** @type {number} */ cost, /** @type {number} */ endsAt, /** @type {Options} */ options) {
    const held = this.#held();
    if (held && held.count - held.sending >= cost) return void (held.count -= cost);
    // A replica rejects a deadline that has passed.
    const change = (/** @type {Change} */ it) =>
      this.#counts.change(it, endsAt, options).catch(ignoring("busy", "bad_value"));
    // If the key has been reset since the hit, a negative count would allow extra hits.
    if (((await change({ decrement: cost })) ?? 0) < 0) await change({ increment: cost });
  }

  delete(/** @type {Options} */ options) {
    return this.inOrder(undefined, options, (turn) => {
      this.#allHeld.delete(this.name);
      return this.#counts.handle.delete(asStep(options, turn));
    });
  }

  #held() {
    const held = this.#allHeld.size > 0 ? this.#allHeld.get(this.name) : undefined;
    return held && held.count > 0 && held.endsAt > Date.now() ? held : undefined;
  }

  #hold(/** @type {number} */ cost, /** @type {number} */ endsAt) {
    const held = this.#held() ?? { count: 0, endsAt, sending: 0 };
    held.count += cost;
    return remember(this.#allHeld, this.name, held);
  }

  /** @returns {Slot[]} */
  #withHeld(/** @type {Slot[]} */ slots) {
    const held = this.#held();
    if (!held) return slots;
    const { endsAt } = held;
    const count = held.count + (slots.find((slot) => slot.endsAt === endsAt)?.count ?? 0);
    return [...slots.filter((slot) => slot.endsAt !== endsAt), { count, endsAt }].sort((a, b) => a.endsAt - b.endsAt);
  }
}
