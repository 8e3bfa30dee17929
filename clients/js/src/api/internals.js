// What a client offers to the adapters, beyond its public methods.

/**
 * @typedef {object} Internals
 * @property {import("../calls/transport.js").Transport} transport
 * @property {string} urls
 * @property {import("../../index.js").Freshness | undefined} fresh The client's option.
 * @property {boolean} keepsRunning Whether a call may outlast the page that makes it.
 * @property {import("../limits/tables.js").Tables} limits
 * @property {() => import("../../index.js").Dayfly} withoutSession Returns a client of the same cluster.
 */

/** The symbol is registered, because the embedded package has its own copy of the client. */
export const INTERNALS = Symbol.for("dayfly.internals");

/** @returns {Internals} */
export function internals(/** @type {object} */ db) {
  return Reflect.get(db, INTERNALS);
}
