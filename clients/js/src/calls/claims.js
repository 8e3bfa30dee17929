// Says which calls on a key must wait for each other.

import { TURN } from "./policy.js";

/**
 * @typedef {object} Claim A call's use of one key. Keys of different types share a name's queue.
 * @property {string} key
 * @property {string} [mode] Calls with the same mode commute. One without a mode commutes with none.
 *
 * @typedef {object} Turn The place of a task on its keys. Each of its calls carries it.
 * @property {number} queuedMs What the queue has already taken of the deadline.
 * @property {import("./order.js").Ticket} [ticket] Present until a call takes over the waiting.
 *
 * @typedef {import("../api/handles.js").Wire} Wire
 */

export const READ = "read";
export const COUNT = "count";
/** The mode of a bounded counter's decrement, which may have to wait for a counter lease. */
export const TAKE = "take";

/** @type {Turn} That of a task that has not waited. */
export const IMMEDIATE = { queuedMs: 0 };

/**
 * Returns the options of a call that is part of a task.
 * @template {import("./policy.js").Options} T
 * @param {T} options
 * @returns {T}
 */
export function asStep(options, turn = IMMEDIATE) {
  return options[TURN] === turn ? options : { ...options, [TURN]: turn };
}

/** Combines the claims on each key into one. */
export function distinct(/** @type {Claim[]} */ claims) {
  /** @type {Map<string, Claim>} */
  const byKey = new Map();
  for (const claim of claims) {
    const earlier = byKey.get(claim.key);
    byKey.set(claim.key, earlier && earlier.mode !== claim.mode ? { key: claim.key } : claim);
  }
  return [...byKey.values()];
}

/**
 * Returns the mode of an operation in the format of the HTTP API.
 * @param {unknown} type
 * @param {Wire} wire
 * @returns {string | undefined}
 */
export function modeOf(type, wire) {
  const mode = wire.update ? commonMode(Object.values(wire.update)) : counterMode(type, wire);
  const setsTtl = !wire.ttl_if_none && (wire.expires_in !== undefined || wire.expires_at !== undefined);
  // The last TTL stays, so only equal ones commute.
  return mode && setsTtl ? `${mode} ${wire.expires_in} ${wire.expires_at}` : mode;
}

function counterMode(/** @type {unknown} */ type, /** @type {Wire} */ { increment, decrement }) {
  if (decrement !== undefined) return type === "bcounter" ? TAKE : COUNT;
  return increment === undefined ? undefined : COUNT;
}

function commonMode(/** @type {Wire[]} */ fields) {
  const [mode, ...others] = fields.map((field) => modeOf(field.type, field));
  return others.every((other) => other === mode) ? mode : undefined;
}
