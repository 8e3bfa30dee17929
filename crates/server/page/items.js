// Splits a set, map or pair into items, and turns an edit of an item into operations.

import { stringify } from "../client/index.js";

/**
 * A set element or a field's value. `path` holds the field names that lead to it.
 * @typedef {{path: string[], type: string, value?: any, expiresAt?: number}} Item
 */

export const isSet = (/** @type {string} */ type) => type.endsWith("set");
export const isCollection = (/** @type {string} */ type) => isSet(type) || type === "map" || type === "pair";
/** Editing a `twopset` would silently lose the element if the new one had ever been removed. */
export const canEdit = (/** @type {Item} */ { type }) => !["gset", "twopset", "ivar"].includes(type);

export function canRemove(/** @type {string} */ keyType, /** @type {Item} */ { path, type }) {
  return isSet(type) ? type !== "gset" : keyType === "map" || path.length > 1;
}

export function identity(/** @type {Item} */ { path, type, value }) {
  return stringify([path, type]) + (isSet(type) || type === "mvregister" ? stringify(value) : "");
}

/** @type {(type: string, body: {value?: any, ttls?: any[]}) => Item[]} */
export function toItems(type, { value, ttls = [] }) {
  const name = ({ path, type }, element) => stringify([path, type]) + (isSet(type) ? stringify(element) : "");
  const deadlines = new Map(ttls.map((ttl) => [name(ttl, ttl.element), ttl.expires_at]));
  return (value ? flatten([], type, value) : []).map((item) => ({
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
 * @type {(keyType: string, item: Item, value: any) => object[]}
 */
export function assignment(keyType, item, value) {
  return changes(item, value).map((change) => nest(keyType, item.path, { type: item.type, ...change }));
}

export function removal(/** @type {string} */ keyType, /** @type {Item} */ { path, type, value }) {
  if (isSet(type)) return [nest(keyType, path, { type, remove: [value] })];
  return [nest(keyType, path.slice(0, -1), { type: "map", remove: path.slice(-1) })];
}

function changes(/** @type {Item} */ { type, value: old, expiresAt }, /** @type {any} */ value) {
  if (isSet(type)) return [...(old === undefined ? [] : [{ remove: [old] }]), { add: [value], expiresAt }];
  if (type.endsWith("flag")) {
    if (typeof value !== "boolean") throw new Error("A flag is true or false.");
    return [{ [value ? "enable" : "disable"]: true }];
  }
  if (type.endsWith("counter")) {
    if (!/^-?\d+$/.test(stringify(value))) throw new Error("A counter holds a whole number.");
    const difference = BigInt(stringify(value)) - BigInt(old ?? 0);
    if (difference === 0n && old === undefined) throw new Error("A new counter needs a value other than 0.");
    if (difference < 0 && type === "gcounter") throw new Error("A gcounter cannot decrease.");
    return [difference < 0 ? { decrement: -difference } : { increment: difference }];
  }
  if (type === "maxregister" && Number(value) < Number(old)) throw new Error("A maxregister cannot decrease.");
  if (type === "minregister" && Number(value) > Number(old)) throw new Error("A minregister cannot increase.");
  return [{ set: value }];
}

/** @type {(type: string, path: string[], operation: object) => object} */
function nest(type, [name, ...rest], operation) {
  if (name === undefined) return operation;
  const field = { [name]: nest("map", rest, operation) };
  return type === "pair" ? { type, ...field } : { type, update: field };
}
