// Sequenced idempotency keys, made of a client id and a sequence number. A replica stores only the
// latest key per id, so each in-flight write needs a separate id. Later writes reuse the id.

const SEQUENCED = "dayfly-seq:";
/**
 * Ids idle for longer than this are discarded, since the process may have been restored from a
 * snapshot and share them with a copy of itself.
 */
const IDLE_MAX_MS = 10_000;

export class KeySource {
  /** @type {{id: string, number: number, at: number}[]} */
  #idle = [];

  /**
   * Returns the key for a new write. Call `release` only if the write succeeded without being
   * retried after an unknown outcome.
   * @returns {{key: string, release: () => void}}
   */
  take() {
    let last = this.#idle.pop();
    if (last && Math.abs(Date.now() - last.at) > IDLE_MAX_MS) [last, this.#idle] = [undefined, []];
    const id = last?.id ?? randomId();
    const number = (last?.number ?? 0) + 1;
    return { key: `${SEQUENCED}${id}:${number}`, release: () => void this.#idle.push({ id, number, at: Date.now() }) };
  }
}

/** Avoids `crypto.randomUUID`, which is unavailable in pages served over plain HTTP. */
function randomId() {
  const words = crypto.getRandomValues(new Uint32Array(3));
  // Processes that were restored from one snapshot may get the same random numbers.
  words[0] ^= Date.now();
  words[1] ^= performance.now() * 1e6;
  return btoa(String.fromCharCode(...new Uint8Array(words.buffer))).replace(/\W/g, "_");
}

/** Marks a retry, so that a replica first looks for the earlier attempt, and keeps the key for longer. */
export function markRetry(/** @type {Map<string, string>} */ headers) {
  headers.set("dayfly-retry", "true");
}

/** Returns whether a client generated `key`. A caller can have such a key only from an earlier error. */
export function isSequenced(/** @type {unknown} */ key) {
  return typeof key === "string" && key.startsWith(SEQUENCED);
}
