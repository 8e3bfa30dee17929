// Finds keys by a substring or glob. The API lists only by prefix and type, so this scans.

const SCAN_KEYS = 1000;
/** One page of results scans at most this many pages of keys. */
const SCAN_PAGES_MAX = 200;

/**
 * @typedef {{after?: string, skip?: number}} Position A cursor, and the matches to skip after it.
 *
 * @typedef {object} Search
 * @property {{prefix: string, type?: string, details?: boolean}} filter
 * @property {(name: string) => boolean} [matches]
 * @property {number} limit
 */

/** Returns a test for key names, which ignores case. With `*` or `?`, the whole name must match. */
export function matcher(/** @type {string} */ pattern) {
  const lower = pattern.toLowerCase();
  if (!/[*?]/.test(lower)) return (/** @type {string} */ name) => name.toLowerCase().includes(lower);
  const glob = [...lower];
  return (/** @type {string} */ name) => matchesGlob(glob, [...name.toLowerCase()]);
}

/** Backtracks only to the last star, because a regular expression could take exponential time. */
function matchesGlob(/** @type {string[]} */ glob, /** @type {string[]} */ name) {
  let [at, star, resumeAt] = [0, -1, 0];
  for (let index = 0; index < name.length;) {
    if (glob[at] === "*") [star, resumeAt] = [at++, index];
    else if (glob[at] === "?" || glob[at] === name[index]) [at, index] = [at + 1, index + 1];
    else if (star >= 0) [at, index] = [star + 1, ++resumeAt];
    else return false;
  }
  return glob.slice(at).every((character) => character === "*");
}

/**
 * Returns up to `limit` matching keys, and the position of the next ones.
 * @param {import("../../../clients/js/index.js").Dayfly} db
 * @param {Search} search
 * @param {Position | undefined} position
 * @param {AbortSignal} signal
 * @returns {Promise<{keys: any[], next?: Position}>}
 */
export async function findKeys(db, { filter, matches, limit }, { after, skip = 0 } = {}, signal) {
  if (!matches) {
    const { keys, next } = await db.keyPage({ ...filter, after, limit }, { signal });
    return { keys, next: next ? { after: next } : undefined };
  }
  /** @type {object[]} */
  const keys = [];
  const isMatch = (/** @type {{key: string}} */ { key }) => matches(key);
  for (let count = 0; count < SCAN_PAGES_MAX; count++) {
    const query = { ...filter, after, limit: SCAN_KEYS };
    // Details cost more than names.
    let page = await db.keyPage({ ...query, details: false }, { signal });
    if (filter.details && page.keys.some(isMatch)) page = await db.keyPage(query, { signal });
    const found = page.keys.filter(isMatch).slice(skip);
    const room = limit - keys.length;
    keys.push(...found.slice(0, room));
    if (found.length > room) return { keys, next: { after, skip: skip + room } };
    if (!page.next) return { keys };
    [after, skip] = [page.next, 0];
  }
  return { keys, next: { after } };
}
