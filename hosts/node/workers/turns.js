// Orders the commits of a home and its other hosts. A distant compare-and-swap could never win against
// a local one, so a writer that has lost gets the current head, and nobody else commits until it has.

import { startTimer } from "./real-time.js";

/** A turn lasts a round trip or two. This ends it if its writer has frozen or gone. */
const TURN_MS = 1000;

/** @typedef {import("./messages.js").Reply} Reply */

export class Turns {
  /** @type {{isOwn: boolean, cancelTimer: () => void} | undefined} */
  #turn;
  /** @type {(() => void)[]} */
  #waiting = [];

  /**
   * Runs a conditional PUT of the head, at once or after the earlier turns.
   * @param {{isOwn: boolean, isCurrent: boolean}} writer Whether it is the home's own replica, and
   *   whether it has the current head. Another host that has it is taken for the turn's holder.
   * @param {() => Reply} put
   * @returns {Promise<Reply>}
   */
  commit({ isOwn, isCurrent }, put) {
    return new Promise((resolve) => {
      const attempt = () => {
        const reply = put();
        if (reply.status === 412) this.#turn = { isOwn, cancelTimer: startTimer(() => this.#next(), TURN_MS) };
        resolve(reply);
      };
      const isHolder = this.#turn?.isOwn === isOwn && (isOwn || isCurrent);
      if (isHolder) this.#waiting.unshift(attempt);
      else this.#waiting.push(attempt);
      if (isHolder || !this.#turn) this.#next();
    });
  }

  #next() {
    this.#turn?.cancelTimer();
    this.#turn = undefined;
    while (!this.#turn && this.#waiting.length > 0) this.#waiting.shift()?.();
  }
}
