// One page of the items of a set, map or pair.

import { arrange, element } from "./dom.js";
import { ItemRow } from "./item-row.js";
import { identity, toItems } from "./items.js";
import { Pager } from "./pager.js";

const PAGE_ITEMS = 100;

export class ItemList {
  #key;
  #list = element("ul", { id: "items", ariaLabel: "Items" });
  #pager;
  /** @type {ItemRow[]} */
  #rows = [];

  constructor(/** @type {import("./stored-key.js").StoredKey} */ key, /** @type {() => void} */ reload) {
    this.#key = key;
    this.#pager = new Pager("Items", this.#list, reload);
    this.node = element("div", { id: "collection" }, this.#list, this.#pager.node);
  }

  get query() {
    return { limit: PAGE_ITEMS, after: this.#pager.cursor, ttls: true };
  }

  show(/** @type {import("./stored-key.js").Body} */ body) {
    const items = toItems(this.#key.type, body);
    // While an element's edit is pending, its new value gets a second row. The edited row replaces
    // that.
    const byUse = this.#rows.toSorted((a, b) => Number(a.hasStatus) - Number(b.hasStatus));
    const previous = new Map(byUse.map((row) => [row.identity, row]));
    const rows = items.map((item) => {
      const row = previous.get(identity(item)) ?? new ItemRow(this.#key, item);
      row.show(item);
      return row;
    });
    for (const [at, row] of this.#rows.entries()) if (row.isInUse && !rows.includes(row)) rows.splice(at, 0, row);
    this.#rows = rows;
    arrange(
      this.#list,
      Array.from(rows, ({ node }) => node),
    );
    this.#pager.show(items.length, body.next);
  }
}
