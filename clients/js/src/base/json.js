// JSON parsing and serialization without rounding large integers.

import { brand } from "./brand.js";

const NUMBER = /^-?(0|[1-9]\d*)(\.\d+)?([eE][+-]?\d+)?$/;
/** Matches the tokens of valid JSON, except commas and colons. */
const TOKENS = /"[^"\\]*(?:\\.[^"\\]*)*"|[[\]{}]|[\w.+-]+/g;
/** V8 scans for this ten times as fast as for the same pattern with a quantifier. */
const SIXTEEN_DIGITS = new RegExp("\\d".repeat(16));
/** Matches printable ASCII without quotes and backslashes. */
const UNESCAPED = /^[ !#-[\]-~]*$/;
/** The server's nesting limit. Enforcing it here also catches cyclic values. */
const DEPTH_MAX = 64;

/** A number that preserves its exact JSON text. In a set, `1.0` and `1` are distinct elements. */
export class JsonNumber {
  constructor(/** @type {string} */ text) {
    if (!NUMBER.test(text)) throw new TypeError(`${text} is not a JSON number`);
    this.text = String(text);
  }

  toString() {
    return this.text;
  }
}
brand(JsonNumber, "JsonNumber");

export function parse(/** @type {string} */ text, { exactNumbers = false } = {}) {
  // This also checks the syntax, so the code below sees only valid JSON.
  const rounded = JSON.parse(text);
  if (!exactNumbers && !hasLongNumber(text)) return rounded;
  const tokens = text.match(TOKENS) ?? [];
  let at = 0;
  const until = (/** @type {string} */ end, /** @type {() => any} */ read) => {
    const items = [];
    while (tokens[at] !== end) items.push(read());
    at++;
    return items;
  };
  const next = () => {
    const token = tokens[at++];
    if (token === "[") return until("]", next);
    if (token === "{") return Object.fromEntries(until("}", () => [next(), next()]));
    const value = JSON.parse(token);
    if (typeof value !== "number") return value;
    if (!Number.isSafeInteger(value) && /^-?\d+$/.test(token)) return BigInt(token);
    return exactNumbers && String(value) !== token ? new JsonNumber(token) : value;
  };
  return next();
}

/** Returns true if a number may not be a safe integer, and for few texts without one. */
function hasLongNumber(/** @type {string} */ text) {
  // The first test is much faster, but a session token or a fraction often passes it.
  return SIXTEEN_DIGITS.test(text) && /(?:^|[^\w".])\d{16}/.test(text);
}

/** Serializes a value. Throws on values that `JSON.stringify` would turn into `null` or `{}`. */
export function stringify(/** @type {any} */ value) {
  return typeof value === "object" && isPlain(value, 0) ? JSON.stringify(value) : write(value, 0);
}

/**
 * Returns whether `JSON.stringify`, which is much faster than `write`, returns the same text.
 * @returns {boolean}
 */
function isPlain(/** @type {any} */ value, /** @type {number} */ depth) {
  if (depth > DEPTH_MAX) return false;
  if (value === null || typeof value === "string" || typeof value === "boolean") return true;
  if (typeof value !== "object") return Number.isFinite(value);
  if (value.toJSON !== undefined) return false;
  if (Array.isArray(value)) {
    for (const item of value) if (!isPlain(item, depth + 1)) return false;
    return true;
  }
  if (Object.getPrototypeOf(value) !== Object.prototype) return false;
  for (const name in value) if (value[name] !== undefined && !isPlain(value[name], depth + 1)) return false;
  return true;
}

/** Serializes a string. For a short one without escapes, this is much faster than `JSON.stringify`. */
export function quote(/** @type {string} */ text) {
  return UNESCAPED.test(text) ? `"${text}"` : JSON.stringify(text);
}

/** @returns {string} */
function write(/** @type {any} */ value, /** @type {number} */ depth) {
  if (depth > DEPTH_MAX) throw new TypeError(`the value is cyclic or nested more than ${DEPTH_MAX} levels deep`);
  if (typeof value === "string") return quote(value);
  if (value === null || typeof value === "boolean" || Number.isFinite(value)) return `${value}`;
  if (typeof value === "bigint" || value instanceof JsonNumber) return String(value);
  if (typeof value?.toJSON === "function") return write(value.toJSON(), depth + 1);
  if (Array.isArray(value)) return `[${Array.from(value, (item) => write(item, depth + 1)).join()}]`;
  if (Object.prototype.toString.call(value) !== "[object Object]") {
    throw new TypeError(`${String(value)} is not a JSON value`);
  }
  let members = "";
  for (const name of Object.keys(value)) {
    const item = value[name];
    if (item !== undefined) members += `${members && ","}${quote(name)}:${write(item, depth + 1)}`;
  }
  return `{${members}}`;
}
