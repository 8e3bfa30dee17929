// Decides when the calls that have gathered for one request are sent.

import { timing } from "../base/time.js";

const CALLS_MAX = 128;
/** An idle client sends this many at once, so that the server works while it prepares the rest. */
const FIRST_CALLS_MAX = 32;
/** The writes of a request must fit in one frame of the default size. */
const LENGTH_MAX = 24_000;

export class Pacer {
  #sendOpen;
  #isLocal;
  #inFlight = 0;

  /**
   * @param {() => void} sendOpen Sends all calls that have gathered, if there are any.
   * @param {boolean} isLocal Whether the replica runs on the client's own thread.
   */
  constructor(sendOpen, isLocal) {
    this.#sendOpen = sendOpen;
    this.#isLocal = isLocal;
  }

  /** An idle client sends at once. A busy one first handles the I/O that is ready, which brings more calls. */
  schedule() {
    if (this.#inFlight > 0) timing.onNextTurn(this.#sendOpen);
    else Promise.resolve().then(this.#sendOpen);
  }

  /**
   * Returns whether a request with this many calls, of this length, must be sent now. If the last
   * call `isQueued`, the ones behind it would have to wait for the response.
   */
  isFull(/** @type {number} */ calls, /** @type {number} */ length, isQueued = false) {
    const isEager = this.#inFlight === 0 && !this.#isLocal && !isQueued;
    return calls >= (isEager ? FIRST_CALLS_MAX : CALLS_MAX) || length > LENGTH_MAX;
  }

  /**
   * Counts a request as being in flight.
   * @template T
   * @param {Promise<T>} request
   */
  track(request) {
    const finish = () => {
      // A test's fake timers may hold back `setImmediate`.
      if (--this.#inFlight === 0) this.#sendOpen();
    };
    this.#inFlight++;
    request.then(finish, finish);
    return request;
  }
}
