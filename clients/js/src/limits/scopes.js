// Detects limits of one client that would count in the same keys although they are different.

/**
 * Beyond this number of limits, which an application may create for each tenant, none is recorded.
 */
const SCOPES_MAX = 10_000;

/** @type {WeakMap<object, Map<string, unknown>>} */
const scopesByClient = new WeakMap();

/**
 * Returns whether a limit may use the keys of `scope`, because no limit with another `identity`
 * does.
 * @param {object} db
 * @param {string} scope
 * @param {unknown} identity
 */
export function claimScope(db, scope, identity) {
  const scopes = scopesByClient.get(db) ?? new Map();
  scopesByClient.set(db, scopes);
  if (scopes.has(scope)) return scopes.get(scope) === identity;
  if (scopes.size < SCOPES_MAX) scopes.set(scope, identity);
  return true;
}
