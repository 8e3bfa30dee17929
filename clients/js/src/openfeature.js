// A provider for OpenFeature's server SDK. It is documented in openfeature.d.ts.

import { ErrorCode, OpenFeatureEventEmitter, ProviderEvents } from "@openfeature/server-sdk";
import { URLS } from "./database.js";
import { checkOptions, checkStore } from "./error.js";
import { FlagChanges } from "./flag-changes.js";
import { evaluate, FLAG_TYPES } from "./flag-rules.js";
import { checkFresh } from "./fresh.js";
import { stringify } from "./json.js";
import { urgent } from "./urgent.js";

/**
 * @typedef {import("../index.js").Dayfly} Dayfly
 * @typedef {[name: string, fallback: unknown, context?: {targetingKey?: unknown}]} Evaluation
 */

export class DayflyProvider {
  metadata = { name: "dayfly" };
  runsOn = "server";
  events = new OpenFeatureEventEmitter();
  #db;
  #prefix;
  #read;
  /** @type {FlagChanges | undefined} */
  #changes;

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
    this.#db = db;
    this.#prefix = prefix;
    this.#read = { ...urgent({ deadlineMs }), fresh };
    // Without this method, the SDK treats the provider as ready at once.
    if (watch ?? !involvesLambda(db)) this.initialize = () => this.#watch();
  }

  async onClose() {
    this.#changes?.stop();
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

  #watch() {
    this.#changes?.stop();
    this.#changes = new FlagChanges(this.#db, this.#prefix, (flagsChanged) => {
      this.events.emit(ProviderEvents.ConfigurationChanged, { flagsChanged });
    });
    return this.#changes.start();
  }

  async #resolve(/** @type {string} */ kind, /** @type {Evaluation} */ [name, fallback, context]) {
    const failure = (/** @type {ErrorCode} */ errorCode, /** @type {string} */ cause) => {
      return { value: fallback, reason: "ERROR", errorCode, errorMessage: `flag "${name}": ${cause}` };
    };
    const [key, targetingKey] = [this.#prefix + name, context?.targetingKey ?? ""];
    if (typeof targetingKey !== "string") {
      return failure(ErrorCode.INVALID_CONTEXT, `the targeting key must be a string, not ${typeof targetingKey}`);
    }
    try {
      const keys = FLAG_TYPES.map((type) => ({ type, key }));
      const stored = (await this.#db.read(keys, this.#read)).values.find((value) => value !== undefined);
      if (stored === undefined) return failure(ErrorCode.FLAG_NOT_FOUND, `there is no key "${key}"`);
      // OpenFeature's values are plain JSON, without bigints or JsonNumbers.
      const result = evaluate(name, JSON.parse(stringify(stored)), targetingKey);
      const found = result.value === null ? "null" : typeof result.value;
      return found === kind ? result : failure(ErrorCode.TYPE_MISMATCH, `expected ${kind}, found ${found}`);
    } catch (error) {
      return failure(error instanceof SyntaxError ? ErrorCode.PARSE_ERROR : ErrorCode.GENERAL, error.message);
    }
  }
}

/** Returns whether a watch would keep a function running, and so be billed. */
function involvesLambda(/** @type {Dayfly} */ db) {
  const isInside = Reflect.get(globalThis, "process")?.env?.AWS_LAMBDA_RUNTIME_API;
  return Boolean(isInside) || String(db[URLS]).includes(".lambda-url.");
}
