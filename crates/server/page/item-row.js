// One item of a set, map or pair, with the controls that change or remove it.

import { Control, action, field } from "./control.js";
import { countdown } from "./countdown.js";
import { element } from "./dom.js";
import { Draft } from "./draft.js";
import { canEdit, canRemove, expiry, identity, isSet, nameOf, removal } from "./items.js";
import { ttlControl } from "./key-controls.js";

/** @typedef {import("./items.js").Item} Item */

export class ItemRow {
  #key;
  #input = field("", { placeholder: "" });
  #ttl = action("", () => this.#toggleTtlControl(), { className: "item-ttl" });
  #remove = action("×", () => this.#confirmRemoval(), { className: "item-remove", title: "Remove" });
  #status;
  #draft;
  /** @type {ReturnType<typeof ttlControl> | undefined} */
  #ttlControl;

  constructor(/** @type {import("./stored-key.js").StoredKey} */ key, /** @type {Item} */ item) {
    const path = item.path.join(" › ");
    const label = element("span", { className: "item-name", hidden: isSet(key.type) }, element("bdi", {}, path));
    label.append(element("span", { className: "muted" }, item.type));
    const { node, status } = new Control("item", [label, this.#input, this.#ttl, this.#remove], () => this.#save());
    this.#key = key;
    this.#status = status;
    this.node = element("li", {}, node);
    this.#draft = new Draft(key, this.#input, status);
    this.#input.readOnly = !key.may("write") || !canEdit(item);
    this.#ttl.disabled = !key.may("write");
    this.#remove.disabled = !key.may("write") || !canRemove(key.type, item);
    this.#input.oninput = () => status.hint(this.#draft.isEdited ? "Enter saves, and Escape cancels." : "");
    node.onreset = (event) => {
      event.preventDefault();
      this.#draft.cancel();
    };
  }

  /** An element's identity changes when an edit of it is saved. */
  get identity() {
    return identity(this.#draft.base);
  }

  /** Whether the row must stay although its item has left the page. */
  get isInUse() {
    return this.#draft.isActive || Boolean(this.#ttlControl?.seconds.value);
  }

  get hasStatus() {
    return this.#status.owner !== undefined;
  }

  show(/** @type {Item} */ item) {
    this.#draft.show(item);
    const name = nameOf(item);
    this.#input.ariaLabel = `Value of ${name}`;
    this.#remove.ariaLabel = `Remove ${name}`;
    this.#ttl.title = `TTL of ${name}`;
    this.#ttl.replaceChildren(countdown(item.expiresAt) || "TTL");
    this.#ttlControl?.show({ expires_at: item.expiresAt });
  }

  async #save() {
    if (!this.#input.readOnly) await this.#draft.save();
  }

  #confirmRemoval() {
    const [key, item] = [this.#key, this.#draft.base];
    // A field can be removed only as a whole, although each of its types and values has a row.
    const subject = isSet(item.type) ? nameOf(item) : `the field ${nameOf(item)} with all its values`;
    if (!confirm(`Remove ${subject} on all replicas?`)) return;
    this.#draft.cancel();
    void key.submit(this.#status, `remove ${nameOf(item)}`, async () => {
      // An edit that was pending has changed the element by now.
      await key.write(removal(key.type, this.#draft.base));
      return "Removed.";
    });
  }

  #toggleTtlControl() {
    this.#ttlControl?.node.remove();
    this.#ttlControl = this.#ttlControl ? undefined : this.#createTtlControl();
    this.#ttl.ariaExpanded = String(Boolean(this.#ttlControl));
    this.#ttlControl?.seconds.focus();
  }

  #createTtlControl() {
    const key = this.#key;
    const control = ttlControl(key, nameOf(this.#draft.base), async (expiresIn) => {
      await key.requireItem(this.#draft.base);
      await key.write(expiry(key.type, this.#draft.base, expiresIn));
    });
    control.node.onreset = () => this.#toggleTtlControl();
    control.show({ expires_at: this.#draft.base.expiresAt });
    this.node.append(control.node);
    return control;
  }
}
