// Evaluates a stored feature flag. tests/fixtures/flags.json keeps both clients in agreement.

import { isObject } from "../base/json.js";
import { sha256 } from "../base/sha256.js";

/** The data types that can hold a flag. If a name exists with several, the first one wins. */
export const FLAG_TYPES = /** @type {const} */ (["lwwregister", "ewflag", "dwflag"]);
const BUCKETS = 10_000;

/** The definition of a flag, checked once so that an evaluation takes constant time. */
export class FlagRules {
  #value;
  #overrides;
  #shares;

  /** Throws a `SyntaxError` if the stored value is invalid. */
  constructor(/** @type {any} */ stored) {
    const isDefinition = isObject(stored) && Object.hasOwn(stored, "value");
    const { value, overrides = {}, rollout = [], ...others } = isDefinition ? stored : { value: stored };
    const [unknown] = Object.keys(others);
    if (unknown !== undefined)
      throw new SyntaxError(`a definition has only value, overrides and rollout, not "${unknown}"`);
    if (!isObject(overrides)) throw new SyntaxError("overrides must be an object that maps targeting keys to values");
    this.#value = value;
    this.#overrides = new Map(Object.entries(overrides));
    this.#shares = toShares(rollout);
  }

  /**
   * Returns the value with OpenFeature's reason and variant.
   * @param {string} name
   * @param {string} targetingKey Empty if there is none.
   * @returns {{value: any, reason: string, variant: string}}
   */
  evaluate(name, targetingKey) {
    const [overrides, shares] = [this.#overrides, this.#shares];
    if (targetingKey && overrides.has(targetingKey)) {
      return { value: overrides.get(targetingKey), reason: "TARGETING_MATCH", variant: "override" };
    }
    if (targetingKey && shares.length > 0) {
      const bucket = parseInt(sha256(`${name}\0${targetingKey}`).slice(0, 8), 16) % BUCKETS;
      const at = shares.findIndex(({ end }) => bucket < end);
      if (at >= 0) return { value: shares[at].value, reason: "SPLIT", variant: `rollout-${at + 1}` };
    }
    const reason = shares.length + overrides.size > 0 ? "DEFAULT" : "STATIC";
    return { value: this.#value, reason, variant: "default" };
  }
}

/** Returns the end of each entry's range of buckets, with its value. */
function toShares(/** @type {unknown} */ rollout) {
  if (!Array.isArray(rollout)) throw new SyntaxError("rollout must be an array");
  let end = 0;
  return rollout.map((entry) => {
    if (!isObject(entry) || Object.keys(entry).sort().join() !== "percent,value") {
      throw new SyntaxError("each entry of rollout must have exactly the keys percent and value");
    }
    const { percent, value } = entry;
    if (typeof percent !== "number" || percent < 0 || percent > 100) {
      throw new SyntaxError(`percent must be a number from 0 to 100, not ${JSON.stringify(percent)}`);
    }
    end += Math.floor(percent * 100 + 0.5);
    if (end > BUCKETS) throw new SyntaxError("the percentages of rollout add up to more than 100");
    return { end, value };
  });
}
