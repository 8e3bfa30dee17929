// Sequenced idempotency keys: a client id and a number. A replica keeps only the last key of each
// id, so each write that is under way has an id of its own, which the next write uses again.

export const SEQUENCED = "dayfly-seq:";
/** An id that was idle for longer is dropped, in case the process was restored from a snapshot. */
const IDLE_MAX_MS = 10_000;

export class KeySource {
  /** @type {{id: string, number: number, at: number}[]} */
  #idle = [];

  /**
   * The key for a new write. Call `release` only if that succeeded without a repeated attempt.
   * @returns {{key: string, release: () => void}}
   */
  take() {
    let last = this.#idle.pop();
    if (last && Math.abs(Date.now() - last.at) > IDLE_MAX_MS) [last, this.#idle] = [undefined, []];
    const [id, number] = last ? [last.id, last.number + 1] : [randomId(), 1];
    return { key: `${SEQUENCED}${id}:${number}`, release: () => void this.#idle.push({ id, number, at: Date.now() }) };
  }
}

/** Pages served by plain HTTP have no `crypto.randomUUID`. */
function randomId() {
  return Array.from(crypto.getRandomValues(new Uint8Array(12)), (byte) => byte.toString(16).padStart(2, "0")).join("");
}
