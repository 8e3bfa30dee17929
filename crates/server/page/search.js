// Finds keys by a substring or glob, and by type. The API lists only by prefix, so this scans.

import { db } from "./access.js";

const SCAN_KEYS = 1000;
/** One page of results scans at most this many pages of keys. */
const SCAN_PAGES_MAX = 200;

/**
 * @typedef {{after?: string, skip?: number}} Position A cursor, and the matches to skip after it.
 * @typedef {{prefix: string, pattern: string, type: string}} Search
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
 * Returns up to `limit` matching keys with their details, and the position of the next ones.
 * @param {Search} search
 * @param {Position} position
 * @param {number} limit
 * @param {AbortSignal} signal
 */
export async function findKeys({ prefix, pattern, type }, { after, skip = 0 }, limit, signal) {
  const [keys, matchesName] = [[], matcher(pattern)];
  const matches = (it) => (!type || it.type === type) && matchesName(it.key);
  for (let count = 0; count < SCAN_PAGES_MAX; count++) {
    const filter = { prefix, after, limit: SCAN_KEYS };
    let page = await db.keyPage(filter, { signal });
    // Details cost more than names.
    if (page.keys.some(matches)) page = await db.keyPage({ ...filter, details: true }, { signal });
    const [found, room] = [page.keys.filter(matches).slice(skip), limit - keys.length];
    keys.push(...found.slice(0, room));
    if (found.length > room) return { keys, next: { after, skip: skip + room } };
    if (!page.next) return { keys };
    [after, skip] = [page.next, 0];
  }
  return { keys, next: { after } };
}
