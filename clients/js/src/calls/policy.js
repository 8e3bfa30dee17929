// Options for the calls of the session and limiter stores, which a page is waiting for.

/**
 * The key of an internal option. An urgent call has a short deadline, does not wait for a busy
 * replica, waits only once for the session's writes, and drops a confirmation that the server
 * forbids. The symbols are registered, because the embedded package has its own copy of the client.
 */
export const URGENT = Symbol.for("dayfly.urgent");
/** The key of an internal option, with which one read accepts a bootstrapping replica. */
export const ACCEPT_INCOMPLETE = Symbol.for("dayfly.acceptIncomplete");
/** The key of an internal option, with which `db.read` also returns `deadlines` and `isFresh`. */
export const WITH_DEADLINES = Symbol.for("dayfly.withDeadlines");

/**
 * The key of an internal option, with which a write waits for a broker that works. With "fail", a
 * best-effort read does the same, and is repeated until it is fresh.
 */
export const OUTAGE = Symbol.for("dayfly.outage");
/** The key of an internal option, with which a write fails if the store is fuller than that. */
export const STORE_PERCENT = Symbol.for("dayfly.storePercent");
/** The key of an internal option, with the turn of the task that a call is part of. */
export const TURN = Symbol.for("dayfly.turn");
/** The key of an internal option with which an unawaited write waits briefly for others. */
export const LINGERS = Symbol.for("dayfly.lingers");

/**
 * @typedef {import("../../index.js").ReadOptions & import("../../index.js").WriteOptions & import("../../index.js").WatchOptions & {
 *   [URGENT]?: boolean,
 *   [ACCEPT_INCOMPLETE]?: boolean,
 *   [WITH_DEADLINES]?: boolean,
 *   [OUTAGE]?: string,
 *   [STORE_PERCENT]?: number,
 *   [TURN]?: import("./claims.js").Turn,
 *   [LINGERS]?: boolean,
 * }} Options The options of any call, including the internal ones.
 */

/** The default deadline of an urgent call, which leaves time to respond within two seconds. */
export const URGENT_DEADLINE_MS = 1800;
/** How much longer such a call may wait at a responsive replica for a slow broker. */
export const SLOW_BROKER_MS = 11_000;

/** @returns {Options} */
export function urgent(/** @type {import("../../index.js").CallOptions} */ options = {}) {
  return Object.assign({ [URGENT]: true }, options);
}

/** @returns {import("../../index.js").WriteOptions} */
export function bestEffort(/** @type {import("../../index.js").ReadOptions} */ options = {}) {
  const { fresh: _, ...write } = options;
  return Object.assign(urgent(write), { confirm: /** @type {const} */ ("best-effort") });
}

/**
 * Returns the options of a write that succeeds only once it is confirmed, except as `outage` says.
 * @param {"accept" | "fail"} outage
 * @param {import("../../index.js").CallOptions} options
 */
export function confirmed(outage, options) {
  return Object.assign(outage === "accept" ? bestEffort(options) : urgent(options), { [OUTAGE]: outage });
}
