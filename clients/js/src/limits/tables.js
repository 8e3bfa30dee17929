// What the limits of one client remember. Each table is bounded.

import { internals } from "../api/internals.js";

/**
 * @typedef {object} Tables
 * @property {Map<string, unknown>} scopes The identity of the limit that counts in each scope.
 * @property {Map<string, import("./window.js").Held>} held The held hits of each window.
 */

const ENTRIES_MAX = 100_000;

/**
 * Sets an entry, and forgets the oldest one if the table is full.
 * @type {<T>(table: Map<any, T>, key: string, value: T) => T}
 */
export function remember(table, key, value) {
  table.set(key, value);
  if (table.size > ENTRIES_MAX) table.delete(table.keys().next().value);
  return value;
}

/** Returns whether a limit may use the keys of `scope`, because no limit with another `identity` does. */
export function claimScope(/** @type {object} */ db, /** @type {string} */ scope, /** @type {unknown} */ identity) {
  const { scopes } = internals(db).limits;
  return (scopes.get(scope) ?? remember(scopes, scope, identity)) === identity;
}
