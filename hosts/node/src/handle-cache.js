const TYPES = `gcounter pncounter bcounter lexcounter gset orset rwset twopset lwwregister mvregister
  maxregister minregister ivar ewflag dwflag map pair`.split(/\s+/);
/** The number of handles that are kept per type. Each takes about a kilobyte. */
const HANDLES_MAX = 1024;

/**
 * Makes a client reuse the handles of recent keys, since creating one is a large part of a local
 * read. A handle holds only its key's name.
 * @param {any} client
 */
export function cacheHandles(client) {
  for (const type of TYPES) {
    const create = client[type];
    const handles = new Map();
    client[type] = (/** @type {string} */ key) => {
      let handle = handles.get(key);
      if (handle) return handle;
      if (handles.size === HANDLES_MAX) handles.clear();
      handles.set(key, (handle = create(key)));
      return handle;
    };
  }
}
