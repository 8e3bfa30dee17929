// Holds back the renewals of a few milliseconds, so that they share a request and a frame.

import { timing } from "../base/time.js";
import { inOrder } from "../calls/claims.js";

const HOLD_MS = 20;

/**
 * A batch is a call on a key of its own, which its renewals queue behind. They thereby keep their
 * place on their sessions, and an embedded replica sends them before it closes.
 */
export class RenewalBatch {
  isOpen = true;
  /** @type {Set<string>} */
  #ids = new Set();
  /** No stored key has this name, since it is not well-formed Unicode. */
  #key = `\ud800${Math.random()}`;
  #finish = () => {};
  #cancelTimer = timing.startTimer(() => this.release(), HOLD_MS);

  constructor(/** @type {object} */ db) {
    const hold = () => new Promise((resolve) => (this.#finish = () => resolve(undefined)));
    void inOrder(db, [{ key: this.#key }], {}, hold);
  }

  /** Returns the claim that holds back a session's renewal. */
  add(/** @type {string} */ id) {
    this.#ids.add(id);
    return { key: this.#key, mode: "renew" };
  }

  has(/** @type {string} */ id) {
    return this.isOpen && this.#ids.has(id);
  }

  release() {
    this.isOpen = false;
    this.#cancelTimer();
    this.#finish();
  }
}
