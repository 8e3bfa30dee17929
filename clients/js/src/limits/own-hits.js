// Remembers a store's hits, so that it can refund one without first reading its counter.

/** Beyond this many keys, the oldest is forgotten. */
const KEYS_MAX = 10_000;

/** The hits on one key that have not been refunded. */
class Refundable {
  #count = 0;
  #endsAt = 0;

  add(/** @type {number} */ endsAt) {
    this.#count = endsAt === this.#endsAt ? this.#count + 1 : 1;
    this.#endsAt = endsAt;
  }

  /** Removes a hit of the current window, if there is one, and returns that window's deadline. */
  take() {
    if (this.#count === 0 || this.#endsAt <= Date.now()) return undefined;
    this.#count--;
    return this.#endsAt;
  }
}

export class OwnHits {
  /** @type {Map<any, Refundable>} */
  #byKey = new Map();

  /** Call this before a hit is sent, so that a later `forget` also covers that hit. */
  of(/** @type {string} */ key) {
    const hits = this.#byKey.get(key) ?? new Refundable();
    this.#byKey.set(key, hits);
    if (this.#byKey.size > KEYS_MAX) this.#byKey.delete(this.#byKey.keys().next().value);
    return hits;
  }

  forget(/** @type {string} */ key) {
    this.#byKey.delete(key);
  }
}
