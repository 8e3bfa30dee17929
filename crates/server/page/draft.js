// A text field that shows one item's value, and holds the user's edit of it until that is saved.

import { stringify } from "../client/index.js";
import { excerpt } from "./format.js";
import { parseValue } from "./input.js";
import { isCounter, isSet, nameOf, textOf } from "./items.js";
import { Notice } from "./messages.js";

/** @typedef {import("./items.js").Item} Item */

export class Draft {
  /** Whether the text stays as it is although it has not been edited. */
  isPinned = false;
  /** @type {Item} The state that the edit starts from. */
  base = { path: [], type: "" };
  #latest = this.base;
  #key;
  #input;
  #status;
  #format;
  /** The text that needs no saving, because it is the stored value or has been submitted. */
  #cleanText = "";
  #pending = 0;
  /** @type {string[]} The values of saves whose outcome is unknown. */
  #inDoubt = [];
  /** @type {string | undefined} Another writer's value, of which a notice has told the user. */
  #reported;

  /**
   * @param {import("./stored-key.js").StoredKey} key
   * @param {HTMLInputElement | HTMLTextAreaElement} input
   * @param {import("./control.js").Status} status
   * @param {(value: any) => string} format
   */
  constructor(key, input, status, format = stringify) {
    this.#key = key;
    this.#input = input;
    this.#status = status;
    this.#format = format;
  }

  get isEdited() {
    return this.#input.value !== this.#cleanText;
  }

  get isActive() {
    return this.isPinned || this.isEdited || this.#pending > 0;
  }

  /** Takes note of the stored state. An edit in progress is not disturbed. */
  show(/** @type {Item} */ item) {
    this.#latest = item;
    if (this.isActive) return;
    this.#inDoubt = [];
    this.cancel();
  }

  /** Discards the text that has not been submitted. */
  cancel() {
    if (this.#pending === 0) {
      this.base = this.#latest;
      this.#reported = undefined;
      this.#cleanText = this.#baseText;
    }
    if (this.isEdited) this.#input.value = this.#cleanText;
  }

  /**
   * Submits the text, and throws at once if it is invalid. A text that is not saved counts as
   * edited again.
   */
  save() {
    const [text, reported] = [this.#input.value, this.#reported];
    const value = parseValue(text);
    if (!this.isEdited && (this.#pending > 0 || !this.isPinned)) return Promise.resolve();
    this.#cleanText = text;
    this.#pending++;
    const label = `set ${nameOf(this.base) || "the value"} to ${excerpt(text)}`;
    const change = this.#key.submit(this.#status, label, () => this.#write(value, reported));
    return change.then((outcome) => {
      if (outcome === "unknown") this.#inDoubt.push(textOf({ value }));
      if (--this.#pending === 0 && outcome !== "saved") this.#cleanText = this.#baseText;
    });
  }

  get #baseText() {
    return this.base.value === undefined ? "" : this.#format(this.base.value);
  }

  async #write(/** @type {any} */ value, /** @type {string | undefined} */ reported) {
    await this.#key.assign(await this.#startingPoint(reported), value);
    this.base = this.#latest = { ...this.base, value };
    this.#inDoubt = [];
    this.#reported = undefined;
  }

  /**
   * Returns the item to change. Throws if that would overwrite a change that the user has not seen.
   */
  async #startingPoint(/** @type {string | undefined} */ reported) {
    if (isSet(this.base.type)) return { ...this.base, expiresAt: this.#latest.expiresAt };
    const stored = await this.#key.itemsAt(this.base);
    const known = [textOf(this.base), reported, ...this.#inDoubt];
    const current = stored.find((it) => known.includes(textOf(it))) ?? stored[0] ?? { ...this.base, value: undefined };
    if (known.includes(textOf(current)) && !isCounter(current.type)) return current;
    // A counter changes by the difference to what the user saw, which keeps concurrent increments.
    if (isCounter(current.type) && stored.length > 0) return this.#inDoubt.length > 0 ? current : this.base;
    if (textOf(current) === reported) return current;
    this.#reported = textOf(current);
    const change = stored.length > 0 ? `changed this to ${excerpt(this.#reported)}` : "deleted this";
    throw new Notice(`Not saved: someone else has ${change}. Save again to overwrite that.`);
  }
}
