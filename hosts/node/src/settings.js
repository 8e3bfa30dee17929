// Splits the options of `connect` between the client and the runtime, which validate them.

import { checkOptions } from "../generated/client/src/base/error.js";

const CLIENT_OPTIONS = [
  "timeoutMs",
  "deadlineMs",
  "onRetry",
  "idempotency",
  "grouping",
  "session",
  "lossTimeoutMs",
  "acceptIncomplete",
  "exactNumbers",
  "fresh",
];

/** @param {import("../index.js").EmbeddedOptions} options */
export function splitOptions(options, defaultEnv = process.env) {
  if (Object.prototype.toString.call(options) !== "[object Object]") {
    throw new TypeError('an embedded replica takes options instead of a URL, as in {broker: "amqp://..."}');
  }
  const { env = defaultEnv, log, scheduling, ...rest } = options;
  if (![undefined, "continuous", "invocations"].includes(scheduling)) {
    throw new TypeError('scheduling must be "continuous" or "invocations"');
  }
  if (typeof env !== "object" || env === null) throw new TypeError("env must be an object, such as process.env or {}");
  if (log !== undefined && typeof log !== "function") {
    throw new TypeError("log must be a function; the option for the broker log is brokerLog");
  }
  /** @type {Record<string, unknown>} */
  const client = {};
  /** @type {[string, string][]} */
  const settings = [];
  for (const [name, value] of Object.entries(rest)) {
    if (value === undefined) continue;
    if (CLIENT_OPTIONS.includes(name)) client[name] = value;
    else settings.push([name.replace(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`), toText(name, value)]);
  }
  checkOptions(client, CLIENT_OPTIONS);
  /** @type {[string, string][]} */
  const environment = Object.entries(env).map(([name, value]) => [name, String(value ?? "")]);
  return { client, settings, environment, log, scheduling };
}

/**
 * Returns the text of a setting if an option or a variable supplies it.
 * @param {string} name
 * @param {[string, string][]} settings
 * @param {[string, string][]} [environment]
 */
export function givenSetting(name, settings, environment = []) {
  const variable = `DAYFLY_${name.toUpperCase().replaceAll("-", "_")}`;
  return (settings.find(([key]) => key === name) ?? environment.find(([key]) => key === variable))?.[1];
}

function toText(/** @type {string} */ name, /** @type {unknown} */ value) {
  const items = [value].flat();
  if (items.every((item) => ["string", "number", "boolean"].includes(typeof item) || item instanceof URL))
    return items.join();
  throw new TypeError(`${name} must be a string, a number, a boolean or an array of strings`);
}
