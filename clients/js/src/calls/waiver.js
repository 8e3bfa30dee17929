// Decides whether an urgent call proceeds without session writes that no replica has. A restart may
// have lost them, and proving that takes longer than a page can wait. See also `_waiver.py`.

import { probe } from "./loss.js";

/** The time that a call needs to wait a second for the writes, and then to repeat its request. */
const WAIT_AND_RETRY_MS = 1200;

/** The evidence from one round of attempts, one at each URL. */
export class Waiver {
  /** The first token that a replica rejected. Later writes have not been waited for. */
  token = "";
  /** @type {string[]} The URLs that responded `not_yet`. */
  lagging = [];
  attempts = 0;
  #hasWaited = false;

  /**
   * @param {string} url
   * @param {string} token
   * @param {string} code
   * @param {boolean} hasWaited Whether the replica had a second to receive the token's writes.
   */
  record(url, token, code, hasWaited) {
    this.attempts++;
    if (code !== "not_yet") return;
    this.token ||= token;
    this.lagging.push(url);
    this.#hasWaited ||= hasWaited;
  }

  fitsIn(/** @type {number} */ leftMs) {
    return this.#hasWaited || leftMs > WAIT_AND_RETRY_MS;
  }

  /** Returns whether all lagging replicas still lack the writes after one wait of a second. */
  async isJustified(/** @type {import("./loss.js").Get} */ get) {
    for (const url of this.lagging) {
      const seconds = this.#hasWaited ? 0 : 1;
      const { error } = await probe((to, path, headers, ms) => get(to, path, headers, ms, seconds), url, this.token);
      if (error?.code !== "not_yet") return false;
      this.#hasWaited = true;
    }
    return this.lagging.length > 0;
  }
}
