// The list of feature flags under the providers' default prefix.

import { FLAG_TYPES } from "../client/flags/flag-rules.js";
import { Control, button, consume, field } from "./control.js";
import { arrange, setText } from "./dom.js";
import { FlagRow, PREFIX } from "./flag-row.js";
import { Notice } from "./messages.js";
import { Pager } from "./pager.js";
import { findKeys, matcher } from "./search.js";

/** @typedef {import("./flag-row.js").Flag} Flag */

const PAGE_FLAGS = 50;

export function mountFlags(/** @type {import("./session.js").Session} */ session) {
  if (session.rights.coversAll("read", PREFIX)) new FlagList(session).start();
  else session.$("flag-list").remove();
}

class FlagList {
  #session;
  /** @type {Map<string, FlagRow>} */
  #rows = new Map();
  /** @type {Pager<import("./search.js").Position>} */
  #pager;

  constructor(/** @type {import("./session.js").Session} */ session) {
    const { $, rights } = (this.#session = session);
    const poller = session.poller({ load: (signal) => this.#load(signal), error: $("flags-error") });
    this.#pager = new Pager("Flags", $("flags"), () => poller.refresh());
    $("flag-list").append(this.#pager.node);
    if (rights.coversAll("write", PREFIX)) $("flag-filter").after(this.#addControl());
    $("flag-filter").oninput = () => {
      setText($("flags-note"), "Searching…");
      this.#pager.restart();
    };
  }

  start() {
    this.#pager.restart();
  }

  #addControl() {
    const { db, changes } = this.#session;
    const name = field("Name of a new flag", { id: "flag-name", placeholder: "New flag" });
    const { node } = new Control("add-flag", [name, button("Add flag")], (status) => {
      const key = PREFIX + name.value.trim();
      if (key === PREFIX) throw new Error("Enter the flag's name.");
      const add = async () => {
        if ((await this.#read([key], changes.readOptions)).length > 0) throw new Notice(`${key} already exists.`);
        await db.lwwregister(key).set(false, changes.options);
      };
      return consume([name], changes.submit(status, `${key}: add the flag`, add));
    });
    return node;
  }

  async #load(/** @type {AbortSignal} */ signal) {
    const { $, db } = this.#session;
    const pattern = $("flag-filter").value;
    const matchesName = matcher(pattern);
    const matches = pattern ? (/** @type {string} */ key) => matchesName(key.slice(PREFIX.length)) : undefined;
    const search = { filter: { prefix: PREFIX }, matches, limit: PAGE_FLAGS };
    const { keys, next } = await findKeys(db, search, this.#pager.cursor, signal);
    const flags = await this.#read([...new Set(keys.map(({ key }) => key))], { signal });
    signal.throwIfAborted();
    this.#show(flags);
    this.#pager.show(flags.length, next);
    setText($("flags-note"), flags.length > 0 ? "" : pattern ? "No flag matches." : "No flags yet.");
  }

  /**
   * Of the keys with each name, returns the one that a provider reads.
   * @type {(names: string[], options: object) => Promise<Flag[]>}
   */
  async #read(names, options) {
    if (names.length === 0) return [];
    const keys = names.flatMap((key) => FLAG_TYPES.map((type) => ({ type, key })));
    const { values } = await this.#session.db.read(keys, options);
    const flags = keys.map((key, at) => ({ ...key, value: values[at] })).filter(({ value }) => value !== undefined);
    return flags.filter(({ key }, at) => flags[at - 1]?.key !== key);
  }

  #show(/** @type {Flag[]} */ flags) {
    const previous = this.#rows;
    this.#rows = new Map(flags.map(({ key }) => [key, previous.get(key) ?? new FlagRow(this.#session, key)]));
    for (const flag of flags) this.#rows.get(flag.key)?.show(flag);
    for (const [key, row] of previous) if (row.isEdited) this.#rows.set(key, row);
    arrange(
      this.#session.$("flags"),
      Array.from(this.#rows.values(), ({ node }) => node),
    );
  }
}
