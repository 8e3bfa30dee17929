import { ADMIT_EVERY, ENTRIES_MAX } from "./read-cache.js";

const TYPES = `gcounter pncounter bcounter lexcounter gset orset rwset twopset lwwregister mvregister
  maxregister minregister ivar ewflag dwflag map pair`.split(/\s+/);

/**
 * Makes a client reuse the handles of recent keys, since creating one costs more than a cached read.
 * A handle holds only its key's name, and takes about a kilobyte. All types share one limit.
 * @param {any} client
 */
export function cacheHandles(client) {
  /** A ring of the cached keys, in which the oldest is replaced. @type {[Map<string, object>, string][]} */
  const ring = [];
  let [next, misses] = [0, 0];
  for (const type of TYPES) {
    const create = client[type];
    /** @type {Map<string, object>} */
    const handles = new Map();
    const onMiss = (/** @type {string} */ key) => {
      const handle = create(key);
      if (ring.length === ENTRIES_MAX) {
        if (++misses % ADMIT_EVERY !== 0) return handle;
        const [owner, oldest] = ring[next];
        owner.delete(oldest);
      }
      ring[next] = [handles.set(key, handle), key];
      next = (next + 1) % ENTRIES_MAX;
      return handle;
    };
    client[type] = (/** @type {string} */ key) => handles.get(key) ?? onMiss(key);
  }
}
