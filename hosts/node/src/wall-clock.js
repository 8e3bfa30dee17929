/**
 * The wall clock of one replica. It follows `Date.now`, so TTLs follow a test's fake clock.
 *
 * A replica that sees a gap longer than the retention drops its data, to bootstrap from its peers.
 * One without a broker has no peers, so it must see a jump, or a machine's sleep, as shorter steps.
 */
export class WallClock {
  /** The replica's latest reading. */
  #seenMs = Infinity;
  #stepMs = Infinity;
  /** The end of the current step. */
  #limitMs = Infinity;
  #isStepping = false;
  #settle = () => {};

  read() {
    // WASI has no times before 1970.
    return Math.max(0, Math.min(Math.floor(Date.now()), this.#limitMs));
  }

  readForReplica() {
    return (this.#seenMs = this.read());
  }

  /**
   * Enables `catchUp`.
   * @param {number} retentionMs
   * @param {() => void} settle Makes the replica read the clock and finish its work. It would take
   *   a frame that stays unconfirmed during a step for a broker outage.
   */
  divideJumps(retentionMs, settle) {
    this.#stepMs = retentionMs / 2;
    this.#settle = settle;
  }

  /** Steps towards the current time, as far as the replica follows. Call it before every call. */
  catchUp() {
    if (this.#stepMs === Infinity || this.#isStepping) return;
    if (Date.now() > this.#seenMs + this.#stepMs) this.#stepTo(Date.now());
    this.#limitMs = this.#seenMs + this.#stepMs;
  }

  #stepTo(/** @type {number} */ endMs) {
    this.#isStepping = true;
    this.#limitMs = this.#seenMs;
    this.#settle();
    while (this.#seenMs === this.#limitMs && (this.#limitMs += this.#stepMs) < endMs) this.#settle();
    this.#isStepping = false;
  }
}
