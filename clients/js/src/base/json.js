// JSON parsing and serialization without rounding large integers.

import { brand } from "./brand.js";

const NUMBER = /^-?(0|[1-9]\d*)(\.\d+)?([eE][+-]?\d+)?$/;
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
  if (!exactNumbers && !hasLongNumber(text)) return JSON.parse(text);
  return JSON.parse(text, (_, value, /** @type {any} */ context = undefined) => {
    if (typeof value !== "number") return value;
    if (Math.abs(value) > Number.MAX_SAFE_INTEGER && /^-?\d+$/.test(context.source)) return BigInt(context.source);
    return exactNumbers && String(value) !== context.source ? new JsonNumber(context.source) : value;
  });
}

/** Returns true if a number may not be a safe integer, and for few texts without one. */
function hasLongNumber(/** @type {string} */ text) {
  // The first test is much faster, but a session token or a fraction often passes it.
  return SIXTEEN_DIGITS.test(text) && /(?:^|[^\w".])\d{16}/.test(text);
}

/** Serializes a value. Throws on values that `JSON.stringify` would turn into `null` or `{}`. */
export function stringify(/** @type {any} */ value) {
  return JSON.stringify(value, isPlain(value, 0) ? undefined : replace);
}

/**
 * Returns whether a value needs no `replace`, which is much slower.
 * @returns {boolean}
 */
function isPlain(/** @type {any} */ value, /** @type {number} */ depth) {
  if (depth > DEPTH_MAX) throw new TypeError(`the value is cyclic or nested more than ${DEPTH_MAX} levels deep`);
  if (typeof value !== "object" || value === null) return isPrimitive(value);
  if (value.toJSON !== undefined) return false;
  if (Array.isArray(value)) {
    for (const item of value) if (!isPlain(item, depth + 1)) return false;
    return true;
  }
  if (Object.getPrototypeOf(value) !== Object.prototype) return false;
  for (const name in value) if (value[name] !== undefined && !isPlain(value[name], depth + 1)) return false;
  return true;
}

/** @this {any} The array or object that holds the value. */
function replace(/** @type {string} */ name, /** @type {unknown} */ value) {
  // An application may have given bigints a `toJSON`, whose result is `value`.
  const own = this[name];
  if (typeof own === "bigint" || own instanceof JsonNumber) return Reflect.get(JSON, "rawJSON")(String(own));
  const isOmitted = value === undefined && name !== "" && !Array.isArray(this);
  if (isPrimitive(value) || Array.isArray(value) || isObject(value) || isOmitted) return value;
  throw new TypeError(`${String(value)} is not a JSON value`);
}

function isPrimitive(/** @type {unknown} */ value) {
  return value === null || typeof value === "string" || typeof value === "boolean" || Number.isFinite(value);
}

/** @returns {value is Record<string, any>} */
export function isObject(/** @type {unknown} */ value) {
  return typeof value === "object" && Object.prototype.toString.call(value) === "[object Object]";
}

/** Serializes a string. For a short one without escapes, this is much faster than `JSON.stringify`. */
export function quote(/** @type {string} */ text) {
  return UNESCAPED.test(text) ? `"${text}"` : JSON.stringify(text);
}
