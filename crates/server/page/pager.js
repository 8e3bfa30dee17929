// The buttons that page through a list, and the position of the page.

import { action } from "./control.js";
import { element, setText } from "./dom.js";
import { number } from "./format.js";

/** @template Cursor */
export class Pager {
  /** @type {{cursor: Cursor, skipped: number}[]} The start of each page after the first, up to the current one. */
  #pages = [];
  /** @type {{cursor: Cursor, skipped: number} | undefined} */
  #following;
  #previous = action("Previous", () => this.#turnTo(this.#pages.slice(0, -1)));
  #next = action("Next", () => this.#following && this.#turnTo([...this.#pages, this.#following]));
  #position = element("span", { className: "muted position" });
  #noun;
  #list;
  #reload;

  constructor(/** @type {string} */ noun, /** @type {HTMLElement} */ list, /** @type {() => void} */ reload) {
    this.#noun = noun;
    this.#list = list;
    this.#reload = reload;
    const properties = { className: "row pager", ariaLabel: `Pages of ${noun.toLowerCase()}`, hidden: true };
    this.node = element("nav", properties, this.#previous, this.#position, this.#next);
  }

  get cursor() {
    return this.#pages.at(-1)?.cursor;
  }

  restart() {
    this.#turnTo([]);
  }

  /** Takes the length of the current page, and the cursor of the next if there is one. */
  show(/** @type {number} */ count, /** @type {Cursor | undefined} */ next) {
    const skipped = this.#pages.at(-1)?.skipped ?? 0;
    const end = number(skipped + count);
    this.#following = next && { cursor: next, skipped: skipped + count };
    const range = `${this.#noun} ${number(skipped + 1)}–${end}${next ? "" : ` of ${end}`}`;
    setText(this.#position, count > 0 ? range : `Page ${this.#pages.length + 1} is empty`);
    this.#previous.disabled = this.#pages.length === 0;
    this.#next.disabled = !next;
    this.node.hidden = this.#previous.disabled && this.#next.disabled;
  }

  #turnTo(/** @type {{cursor: Cursor, skipped: number}[]} */ pages) {
    this.#pages = pages;
    this.#following = undefined;
    this.#list.scrollTop = 0;
    this.#reload();
  }
}
