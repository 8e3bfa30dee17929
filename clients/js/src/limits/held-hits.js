// Keeps limits working at a replica that rejects writes with `busy`, late in a long broker outage.
// The Python client does the same, in `_held_hits.py`.

import { asStep, inOrder } from "../calls/claims.js";
import { forRead } from "../calls/policy.js";

/**
 * @typedef {import("./windows.js").Slot} Slot
 * @typedef {import("./windows.js").FixedWindow | import("./windows.js").SlidingWindow} Window
 * @typedef {import("../../index.js").WriteOptions} WriteOptions
 * @typedef {Slot & {sending: number}} Held Hits that no replica has; `sending` are in a request.
 */

/** The number of keys for which one client holds hits. Beyond it, the oldest key is forgotten. */
const KEYS_MAX = 100_000;

/** @type {WeakMap<object, Map<string, Held>>} */
const heldByClient = new WeakMap();

/** A window that counts rejected hits in this process, and sends them with the key's next hit. */
export class HoldingWindow {
  #db;
  #all;
  #window;

  constructor(/** @type {object} */ db, /** @type {Window} */ window) {
    if (!heldByClient.has(db)) heldByClient.set(db, new Map());
    this.#all = /** @type {Map<any, Held>} */ (heldByClient.get(db));
    this.#db = db;
    this.#window = window;
    this.key = window.handle.key;
  }

  get #name() {
    return `${this.#window.handle.type}/${this.key}`;
  }

  /**
   * See `inOrder` in claims.js.
   * @template T
   * @param {string | undefined} mode
   * @param {import("../calls/policy.js").Options} options
   * @param {(turn: import("../calls/claims.js").Turn) => Promise<T>} task
   */
  inOrder(mode, options, task, startsAtOnce = false) {
    // Earlier calls may change the held hits, so the task must not start before they have finished.
    return inOrder(this.#db, [{ key: this.key, mode }], options, task, startsAtOnce && !this.#held());
  }

  /**
   * Runs a task that takes effect with its first call, and passes it the options for its calls.
   * @template T
   * @param {string} mode
   * @param {import("../calls/policy.js").Options} options
   * @param {(options: import("../calls/policy.js").Options) => Promise<T>} task
   */
  asOneCall(mode, options, task) {
    return this.inOrder(mode, options, (turn) => task(asStep(options, turn)), true);
  }

  async read(/** @type {import("../../index.js").CallOptions} */ options) {
    return this.#withHeld(await this.#window.read(options));
  }

  /** @returns {Promise<import("./windows.js").Addition>} */
  async add(/** @type {number} */ cost, /** @type {WriteOptions} */ options) {
    const held = this.#held() ?? { count: 0, sending: 0 };
    const unsent = held.count - held.sending;
    held.sending += unsent;
    try {
      const { slots, endsAt } = await this.#window.add(cost + unsent, options);
      held.count -= unsent;
      return { slots: this.#withHeld(slots), endsAt };
    } catch (error) {
      if (error.code !== "busy") throw error;
    } finally {
      held.sending -= unsent;
    }
    const slots = await this.#window.read(forRead(options));
    const { endsAt } = this.#hold(cost, slots.at(-1)?.endsAt ?? Date.now() + this.#window.windowMs);
    return { slots: this.#withHeld(slots), endsAt };
  }

  async refund(/** @type {number} */ cost, /** @type {number} */ endsAt, /** @type {WriteOptions} */ options) {
    const held = this.#held();
    if (held && held.count - held.sending >= cost) held.count -= cost;
    else await this.#window.refund(cost, endsAt, options).catch(ignoreBusy);
  }

  delete(/** @type {WriteOptions} */ options) {
    return this.inOrder(undefined, options, (turn) => {
      this.#all.delete(this.#name);
      return this.#window.handle.delete(asStep(options, turn));
    });
  }

  /** @returns {Held | undefined} */
  #held() {
    if (this.#all.size === 0) return undefined;
    const held = this.#all.get(this.#name);
    if (held && held.count > 0 && held.endsAt > Date.now()) return held;
    this.#all.delete(this.#name);
    return undefined;
  }

  #hold(/** @type {number} */ cost, /** @type {number} */ endsAt) {
    const held = this.#held() ?? { count: 0, endsAt, sending: 0 };
    held.count += cost;
    this.#all.set(this.#name, held);
    if (this.#all.size > KEYS_MAX) this.#all.delete(this.#all.keys().next().value);
    return held;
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

/** Rethrows every error but `busy`. */
export function ignoreBusy(/** @type {{code?: string}} */ error) {
  if (error.code !== "busy") throw error;
}
