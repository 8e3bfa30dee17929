// Builds the header `prefer`.

/** @typedef {import("../calls/cluster.js").Call} Call */

/** Returns the preferences of a call that goes alone. */
export function allPreferences(/** @type {Call} */ call, /** @type {number} */ seconds) {
  return joined(ownPreferences(call), sharedPreferences(call, seconds));
}

/** Returns the preferences that may differ within a group. */
export function ownPreferences(/** @type {Call} */ { prefer, storePercent }) {
  return joined(prefer || "", storePercent === undefined ? "" : `store-percent=${storePercent}`);
}

/** Returns the preferences that all calls of a group share. */
export function sharedPreferences(/** @type {Call} */ call, /** @type {number} */ seconds) {
  const { confirm, outage } = call;
  const incomplete = call.acceptIncomplete ? "incomplete=accept, " : "";
  return `${confirm ? `confirm=${confirm}, ` : ""}${outage ? `outage=${outage}, ` : ""}${incomplete}wait=${seconds}`;
}

function joined(/** @type {string} */ first, /** @type {string} */ second) {
  return first && second ? `${first}, ${second}` : first || second;
}
