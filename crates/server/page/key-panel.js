// The value and the controls of one key. Opening another key builds a new panel, so no input
// outlives its key.

import { addControl } from "./add-item.js";
import { element, setText } from "./dom.js";
import { prettyJson } from "./format.js";
import { ItemList } from "./item-list.js";
import { isCollection, isCounter, isFlag } from "./items.js";
import { counterControl, deleteControl, expiryNote, flagControl, keyTtlControl } from "./key-controls.js";
import { RegisterControl } from "./register.js";

/** @typedef {import("./key-controls.js").Part} Part */

export class KeyPanel {
  #key;
  #items;
  /** @type {Part[]} */
  #parts;

  constructor(/** @type {import("./stored-key.js").StoredKey} */ key, /** @type {() => void} */ reload) {
    this.#key = key;
    this.#items = isCollection(key.type) ? new ItemList(key, reload) : undefined;
    const control = key.may("write") && valueControl(key);
    this.#parts = [
      ...(this.#items ? [this.#items, control, valueText(key.type)] : [valueText(key.type), control]),
      expiryNote(),
      key.may("write") && keyTtlControl(key),
      key.may("delete") && deleteControl(key),
    ].filter((part) => part !== false);
    this.node = element("div", { id: "key-panel", hidden: true }, ...this.#parts.map(({ node }) => node));
  }

  /** Shows each state of the key, and then calls `onShown`. */
  async follow(/** @type {AbortSignal} */ signal, /** @type {() => void} */ onShown) {
    for await (const body of this.#key.follow(this.#items?.query ?? {}, signal)) {
      signal.throwIfAborted();
      for (const part of this.#parts) part.show?.(body);
      this.node.hidden = false;
      onShown();
    }
  }
}

/** @type {(key: import("./stored-key.js").StoredKey) => Part} */
function valueControl(key) {
  if (isCollection(key.type)) return addControl(key);
  if (isCounter(key.type)) return counterControl(key);
  return isFlag(key.type) ? flagControl(key) : new RegisterControl(key);
}

/** @type {(type: string) => Part} */
function valueText(type) {
  const node = element("pre", { id: "value", tabIndex: 0, role: "region", ariaLabel: "Current value" });
  const absent = isCollection(type) ? "This key is empty or does not exist." : "This key does not exist.";
  return { node, show: ({ value }) => setText(node, value === undefined ? absent : prettyJson(value)) };
}
