// Remembers which sessions have just been renewed, so that a burst of requests renews each once.

import { timing } from "../base/time.js";

/** A session that was saved or renewed this recently needs no renewal. */
export const RENEWAL_GAP_MS = 1000;
/** A shorter lifetime is always renewed, because the gap would be a noticeable part of it. */
const LIFETIME_MIN_SECONDS = 60;

export class RecentRenewals {
  /** @type {Map<string, number>} The lifetime of each session that was renewed in this period. */
  #lifetimes = new Map();
  /** The start of the period. An application's test may stop or advance either clock. */
  #began = { steady: -Infinity, wall: 0 };

  covers(/** @type {string} */ id, /** @type {number} */ expiresIn) {
    const now = { steady: timing.now(), wall: Date.now() };
    if (now.steady - this.#began.steady > RENEWAL_GAP_MS || Math.abs(now.wall - this.#began.wall) > RENEWAL_GAP_MS) {
      this.#began = now;
      this.#lifetimes.clear();
    }
    // The lifetime that express-session reports drifts by milliseconds.
    return this.#lifetimes.get(id) === Math.round(expiresIn);
  }

  add(/** @type {string} */ id, /** @type {number} */ expiresIn) {
    if (expiresIn >= LIFETIME_MIN_SECONDS) this.#lifetimes.set(id, Math.round(expiresIn));
  }

  delete(/** @type {string} */ id) {
    this.#lifetimes.delete(id);
  }
}
