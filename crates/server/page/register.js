// Edits the JSON of a register.

import { Control, action, button } from "./control.js";
import { element } from "./dom.js";
import { Draft } from "./draft.js";
import { layOut } from "./format.js";
import { toItems } from "./items.js";

const ROWS_MAX = 12;

export class RegisterControl {
  #type;
  #json = element("textarea", { ariaLabel: "Value, as JSON", placeholder: '"text"', spellcheck: false });
  #edit = action("Edit value", () => this.#open());
  #buttons = [button("Save", { className: "primary" }), button("Cancel", { type: "reset" })];
  #draft;

  constructor(/** @type {import("./stored-key.js").StoredKey} */ key) {
    const save = () => this.#save();
    const { node, status } = new Control("register", [this.#edit, this.#json, ...this.#buttons], save);
    this.node = node;
    this.#type = key.type;
    this.#draft = new Draft(key, this.#json, status, (value) => layOut(value, ""));
    node.onreset = (event) => {
      event.preventDefault();
      if (this.#draft.isPinned) this.#close();
    };
    this.#json.onkeydown = ({ key, ctrlKey, metaKey }) => {
      if (key === "Enter" && (ctrlKey || metaKey)) node.requestSubmit();
    };
    this.#setEditing(false);
  }

  show(/** @type {import("./stored-key.js").Body} */ body) {
    // Of concurrent values, one is edited and then replaces them all.
    const item = toItems(this.#type, body).at(0) ?? { path: [], type: this.#type, value: undefined };
    this.#draft.show(item);
    this.#edit.textContent = item.value === undefined ? "Set value" : "Edit value";
    this.#edit.disabled = this.#type === "ivar" && item.value !== undefined;
  }

  #open() {
    this.#draft.cancel();
    this.#json.rows = Math.min(ROWS_MAX, this.#json.value.split("\n").length + 1);
    this.#setEditing(true);
    this.#json.focus();
  }

  /** Closes the field before the response, which could otherwise close it during the next edit. */
  async #save() {
    const saving = this.#draft.save();
    this.#close();
    await saving;
    if (this.#draft.isPinned || !this.#draft.isEdited) return;
    const hasFocus = this.node.contains(document.activeElement);
    this.#setEditing(true);
    if (hasFocus) this.#json.focus();
    this.node.scrollIntoView({ block: "nearest" });
  }

  #close() {
    const hasFocus = this.node.contains(document.activeElement);
    this.#setEditing(false);
    this.#draft.cancel();
    if (hasFocus) this.#edit.focus();
  }

  #setEditing(/** @type {boolean} */ isEditing) {
    this.#draft.isPinned = this.#edit.hidden = isEditing;
    for (const part of [this.#json, ...this.#buttons]) part.hidden = !isEditing;
  }
}
