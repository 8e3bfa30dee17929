// The control that adds an element to a set, or a field to a map or pair.

import { stringify } from "../client/index.js";
import { Control, button, consume, field } from "./control.js";
import { select } from "./dom.js";
import { excerpt } from "./format.js";
import { parseSeconds, parseValue } from "./input.js";
import { TYPES, isSet, location, textOf } from "./items.js";
import { Notice } from "./messages.js";

/**
 * @typedef {import("./stored-key.js").StoredKey} StoredKey
 * @typedef {import("./items.js").Item} Item
 */

const FIELD_TYPES = TYPES.filter((type) => !["bcounter", "map", "pair"].includes(type));

/** @type {(key: StoredKey) => import("./key-controls.js").Part} */
export function addControl(key) {
  const name = key.type === "pair" ? select("New field", ["fst", "snd"]) : field("New field");
  const type = select("Type of the new field", FIELD_TYPES, "lwwregister");
  const json = field("New value", { placeholder: "JSON value" });
  const seconds = field("TTL of the new item, in seconds", { placeholder: "TTL (optional)", inputMode: "numeric" });
  const inputs = [...(isSet(key.type) ? [] : [name, type]), json, seconds];
  const { node } = new Control("add", [...inputs, button("Add")], (status) => {
    const item = isSet(key.type) ? { path: [], type: key.type } : { path: [name.value], type: type.value };
    if (item.path[0] === "") throw new Error("Enter the field's name.");
    const [value, expiresIn] = [parseValue(json.value), seconds.value.trim() ? parseSeconds(seconds.value) : undefined];
    const add = async () => key.assign(await existing(key, item), value, expiresIn);
    const texts = inputs.filter((input) => input instanceof HTMLInputElement);
    return consume(texts, key.submit(status, `add ${excerpt(item.path[0] ?? json.value)}`, add));
  });
  return { node };
}

/**
 * Returns the item that a new field overwrites, or else the new one. Asks first if its name is in
 * use.
 * @type {(key: StoredKey, item: Item) => Promise<Item>}
 */
async function existing(key, item) {
  const others = isSet(key.type) ? [] : await key.itemsIn(item.path[0]);
  if (others.length === 0) return item;
  const same = others.find((other) => location(other) === location(item));
  const subject = `The field ${stringify(item.path[0])} of ${stringify(key.key)}`;
  if (!confirm(`${subject} ${question(item, same)}`)) throw new Notice("No change: the field already exists.");
  return same && !isSet(item.type) ? same : item;
}

/** @type {(item: Item, same: Item | undefined) => string} */
function question({ type }, same) {
  if (!same) return `already exists with another type. Add a ${type} of the same name beside it?`;
  if (isSet(type)) return "already exists. Add the element to that set?";
  return `already has the value ${excerpt(textOf(same))}. Replace it?`;
}
