// A provider for OpenFeature's server SDK. It is documented in openfeature.d.ts.

import { ErrorCode, OpenFeatureEventEmitter, ProviderEvents } from "@openfeature/server-sdk";
import { internals } from "./api/internals.js";
import { checkOptions, checkStore } from "./base/error.js";
import { isEdgeRuntime } from "./base/platform.js";
import { checkFresh } from "./calls/fresh.js";
import { FlagRules } from "./flags/flag-rules.js";
import { FlagSource } from "./flags/flag-source.js";

/**
 * @typedef {import("../index.js").Dayfly} Dayfly
 * @typedef {[name: string, fallback: unknown, context?: {targetingKey?: unknown}]} Evaluation
 */

const EVENTS = { ready: ProviderEvents.Ready, stale: ProviderEvents.Stale, error: ProviderEvents.Error };

export class DayflyProvider {
  metadata = { name: "dayfly" };
  runsOn = "server";
  events = new OpenFeatureEventEmitter();
  #prefix;
  #source;
  /** @type {Set<string>} The flags whose conflict has been logged. */
  #conflicts = new Set();
  /** @type {Map<string, {text: string, rules: FlagRules}>} The latest definition of each evaluated flag. */
  #parsed = new Map();

  /**
   * @param {Dayfly} db
   * @param {import("../openfeature.js").DayflyProviderOptions} options
   */
  constructor(db, options = {}) {
    checkOptions(options, ["prefix", "deadlineMs", "fresh", "watch"]);
    const { prefix = "flags/", deadlineMs, fresh, watch } = options;
    checkStore(db, prefix);
    checkFresh(fresh);
    if (watch !== undefined && typeof watch !== "boolean") throw new TypeError("watch must be true or false");
    this.#prefix = prefix;
    this.#source = new FlagSource(
      db,
      prefix,
      { deadlineMs, fresh },
      {
        changed: (names) => this.#reportChanges(names),
        status: (status, message) => this.events.emit(EVENTS[status], { message }),
      },
    );
    // A watch is neither fresh nor subject to a function's staleness bound.
    const mayServeWatch = !(fresh ?? internals(db).fresh) && !involvesFunction(db);
    const isWatching = watch ?? !involvesFunction(db);
    this.initialize = () => (isWatching ? this.#source.start(mayServeWatch) : this.#initializeWithoutWatch());
  }

  #reportChanges(/** @type {string[]} */ flagsChanged) {
    for (const name of flagsChanged) this.#parsed.delete(name);
    this.events.emit(ProviderEvents.ConfigurationChanged, { flagsChanged });
  }

  #initializeWithoutWatch() {
    // Evaluations are reads, and need not wait for the check. The SDK would return their defaults
    // until it ends, which on a platform that freezes may be never.
    this.events.emit(ProviderEvents.Ready);
    return this.#source.checkAccess();
  }

  async onClose() {
    this.#source.stop();
  }

  resolveBooleanEvaluation(/** @type {Evaluation} */ ...evaluation) {
    return this.#resolve("boolean", evaluation);
  }

  resolveStringEvaluation(/** @type {Evaluation} */ ...evaluation) {
    return this.#resolve("string", evaluation);
  }

  resolveNumberEvaluation(/** @type {Evaluation} */ ...evaluation) {
    return this.#resolve("number", evaluation);
  }

  resolveObjectEvaluation(/** @type {Evaluation} */ ...evaluation) {
    return this.#resolve("object", evaluation);
  }

  async #resolve(/** @type {string} */ kind, /** @type {Evaluation} */ [name, fallback, context]) {
    const failure = (/** @type {ErrorCode} */ errorCode, /** @type {string} */ cause) => {
      return { value: fallback, reason: "ERROR", errorCode, errorMessage: `flag "${name}": ${cause}` };
    };
    const id = context?.targetingKey ?? "";
    if (typeof id !== "string" && typeof id !== "bigint" && !Number.isSafeInteger(id)) {
      return failure(ErrorCode.INVALID_CONTEXT, `the targeting key must be a string or an integer, not ${typeof id}`);
    }
    try {
      const { text, isStale } = await this.#source.get(name);
      if (text === undefined) {
        this.#parsed.delete(name);
        return failure(ErrorCode.FLAG_NOT_FOUND, `there is no key "${this.#prefix + name}"`);
      }
      const result = this.#rulesOf(name, text).evaluate(name, String(id));
      // The caller may change an object, which the rules must not share.
      if (typeof result.value === "object") result.value = structuredClone(result.value);
      if (isStale) result.reason = "STALE";
      const found = result.value === null ? "null" : typeof result.value;
      return found === kind ? result : failure(ErrorCode.TYPE_MISMATCH, `expected ${kind}, found ${found}`);
    } catch (error) {
      return failure(error instanceof SyntaxError ? ErrorCode.PARSE_ERROR : ErrorCode.GENERAL, error.message);
    }
  }

  #rulesOf(/** @type {string} */ name, /** @type {string} */ text) {
    const parsed = this.#parsed.get(name);
    // OpenFeature's values are plain JSON, without bigints or JsonNumbers.
    const rules = parsed?.text === text ? parsed.rules : new FlagRules(this.#definitionOf(name, JSON.parse(text)));
    // Keeping the latest string lets the next comparison succeed by identity.
    this.#parsed.set(name, { text, rules });
    return rules;
  }

  /** Returns the value of the flag's first key, and warns once if another key has a different one. */
  #definitionOf(/** @type {string} */ name, /** @type {Record<string, unknown>} */ valuesByType) {
    const [types, values] = [Object.keys(valuesByType), Object.values(valuesByType)];
    if (values.some((value) => value !== values[0]) && !this.#conflicts.has(name)) {
      this.#conflicts.add(name);
      const conflict = `exists as ${types.join(" and ")} with different values, of which the first applies`;
      console.warn(`dayfly: the flag "${name}" ${conflict}; delete all but one of these keys`);
    }
    return values[0];
  }
}

/** Returns whether a watch would keep a billed function running, or end with a request. */
function involvesFunction(/** @type {Dayfly} */ db) {
  const isInside = Reflect.get(globalThis, "process")?.env?.AWS_LAMBDA_RUNTIME_API;
  return Boolean(isInside) || isEdgeRuntime() || internals(db).urls.includes(".lambda-url.");
}
