// Builds the header `prefer`.

/** @typedef {import("../calls/cluster.js").Call} Call */

/** Returns the preferences of a call that goes alone. */
export function allPreferences(/** @type {Call} */ call, /** @type {number} */ seconds) {
  return joined(ownPreferences(call), hostPreferences(call, seconds));
}

/** Returns the preferences that the replica honours. */
export function ownPreferences(/** @type {Call} */ { prefer, storePercent }) {
  return joined(prefer || "", storePercent === undefined ? "" : `store-percent=${storePercent}`);
}

/** Returns the preferences that the host honours, which all calls of a group share. */
export function hostPreferences(/** @type {Call} */ { confirm, outage }, /** @type {number} */ seconds) {
  return `${confirm ? `confirm=${confirm}, ` : ""}${outage ? `outage=${outage}, ` : ""}wait=${seconds}`;
}

function joined(/** @type {string} */ first, /** @type {string} */ second) {
  return first && second ? `${first}, ${second}` : first || second;
}
