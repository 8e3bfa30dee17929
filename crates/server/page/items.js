// Splits a value into items, and turns an edit of an item into operations.

import { isObject } from "../client/base/json.js";
import { JsonNumber, stringify } from "../client/index.js";
import { excerpt } from "./format.js";

/**
 * A set element, or the value of a field or key. `path` holds the field names that lead to it.
 * @typedef {{path: string[], type: string, value?: any, expiresAt?: number}} Item
 */

export const TYPES = [
  ["gcounter", "pncounter", "bcounter", "lexcounter", "gset", "orset", "rwset", "twopset"],
  ["lwwregister", "mvregister", "maxregister", "minregister", "ivar", "ewflag", "dwflag", "map", "pair"],
].flat();

export const isCounter = (/** @type {string} */ type) => type.endsWith("counter");
export const isFlag = (/** @type {string} */ type) => type.endsWith("flag");
export const isSet = (/** @type {string} */ type) => type.endsWith("set");
export const isCollection = (/** @type {string} */ type) => isSet(type) || type === "map" || type === "pair";
/** Editing a `twopset` would silently lose the element if the new one had ever been removed. */
export const canEdit = (/** @type {Item} */ { type }) => !["gset", "twopset", "ivar"].includes(type);

export function canRemove(/** @type {string} */ keyType, /** @type {Item} */ { path, type }) {
  return isSet(type) ? type !== "gset" : keyType === "map" || path.length > 1;
}

export const location = (/** @type {Item} */ { path, type }) => stringify([path, type]);

export function identity(/** @type {Item} */ item) {
  return location(item) + (isSet(item.type) || item.type === "mvregister" ? textOf(item) : "");
}

/** Returns the item's name for labels and messages, which is empty for the value of a whole key. */
export function nameOf(/** @type {Item} */ item) {
  return `${item.path.join(" › ")} ${isSet(item.type) ? excerpt(textOf(item)) : ""}`.trim();
}

/**
 * Returns the value as JSON that is the same for equal values, or an empty string if there is none.
 */
export function textOf(/** @type {{value?: any}} */ { value }) {
  return value === undefined ? "" : stringify(sorted(value));
}

/** @type {(value: any) => any} */
function sorted(value) {
  if (Array.isArray(value)) return value.map(sorted);
  if (!isObject(value) || value instanceof JsonNumber) return value;
  const names = Object.keys(value).sort();
  return Object.fromEntries(names.map((name) => [name, sorted(value[name])]));
}

/** @type {(type: string, body: {value?: any, ttls?: any[]}) => Item[]} */
export function toItems(type, { value, ttls = [] }) {
  /** @type {(item: Item, element: unknown) => string} */
  const name = (item, element) => location(item) + (isSet(item.type) ? stringify(element) : "");
  const deadlines = new Map(ttls.map((ttl) => [name(ttl, ttl.element), ttl.expires_at]));
  return (value === undefined ? [] : flatten([], type, value)).map((item) => ({
    ...item,
    expiresAt: deadlines.get(name(item, item.value)),
  }));
}

/** @type {(path: string[], type: string, value: any) => Item[]} */
function flatten(path, type, value) {
  if (Array.isArray(value) && (isSet(type) || type === "mvregister"))
    return value.map((one) => ({ path, type, value: one }));
  if (!isCollection(type)) return [{ path, type, value }];
  return Object.entries(value).flatMap(([name, types]) =>
    Object.entries(types).flatMap((field) => flatten([...path, name], ...field)),
  );
}

/**
 * Returns the operations that give an item this value. An item without a value is a new one.
 * @type {(keyType: string, item: Item, value: any, expiresIn?: number) => object[]}
 */
export function assignment(keyType, item, value, expiresIn) {
  const operations = changes(item, value).map((change) => nest(keyType, item.path, { type: item.type, ...change }));
  // A write without effect, such as an increment of 0, would set no TTL of its own.
  return expiresIn ? [...operations, ...expiry(keyType, { ...item, value }, expiresIn)] : operations;
}

/** @type {(keyType: string, item: Item, expiresIn: number | null) => object[]} */
export function expiry(keyType, { path, type, value }, expiresIn) {
  return [nest(keyType, path, { type, expire: isSet(type) ? [value] : true, expiresIn })];
}

export function removal(/** @type {string} */ keyType, /** @type {Item} */ { path, type, value }) {
  if (isSet(type)) return [nest(keyType, path, { type, remove: [value] })];
  return [nest(keyType, path.slice(0, -1), { type: "map", remove: path.slice(-1) })];
}

function changes(/** @type {Item} */ { type, value: old, expiresAt }, /** @type {any} */ value) {
  if (isSet(type)) return [...(old === undefined ? [] : [{ remove: [old] }]), { add: [value], expiresAt }];
  if (isFlag(type)) {
    if (typeof value !== "boolean") throw new Error("A flag is true or false.");
    return [{ [value ? "enable" : "disable"]: true }];
  }
  if (isCounter(type)) {
    if (!/^-?\d+$/.test(stringify(value))) throw new Error("A counter holds a whole number.");
    const difference = BigInt(stringify(value)) - BigInt(old ?? 0);
    if (difference === 0n && old === undefined) throw new Error("A new counter needs a value other than 0.");
    if (difference < 0 && type === "gcounter") throw new Error("A gcounter cannot decrease.");
    return [difference < 0 ? { decrement: -difference } : { increment: difference }];
  }
  return [{ set: value }];
}

/** @type {(type: string, path: string[], operation: object) => object} */
function nest(type, [name, ...rest], operation) {
  if (name === undefined) return operation;
  const field = { [name]: nest("map", rest, operation) };
  return type === "pair" ? { type, ...field } : { type, update: field };
}
