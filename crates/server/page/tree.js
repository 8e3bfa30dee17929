// The tree of key prefixes. Only the branches that lead to the selected prefix are open.

import { element, listItem, setChildren } from "./dom.js";
import { number } from "./format.js";
import { linkTo } from "./links.js";

/** @typedef {{counts: Map<string, number>, skipped: Set<string>, isPartial: boolean, at: number}} Level */

const SEGMENT = /^[^/:]*[/:]/;
const KEY_BYTES_MAX = 1024;
// Limits for one level, which keep the cost independent of the size of the database.
const PAGES_MAX = 10;
const BRANCHES_MAX = 200;
const RESCAN_MS = 10_000;

export class PrefixTree {
  #session;
  /** @type {Map<string, Level>} */
  #levels = new Map();
  /** The session's version when the levels were read. */
  #version = 0;

  constructor(/** @type {import("./session.js").Session} */ session, /** @type {(prefix: string) => void} */ select) {
    this.#session = session;
    session.$("tree").onclick = (/** @type {{target: Element}} */ { target }) => {
      const button = target.closest("button");
      if (button) select(button.value);
    };
  }

  async refresh(/** @type {string} */ selected, /** @type {AbortSignal} */ signal) {
    const { $, db, rights, version } = this.#session;
    const levels = new Map();
    const root = rights.prefixes.find((prefix) => selected.startsWith(prefix));
    for (let prefix = root; prefix !== undefined; prefix = branchOf(selected, prefix)) {
      const known = version === this.#version ? this.#levels.get(prefix) : undefined;
      if (known && performance.now() - known.at < RESCAN_MS) levels.set(prefix, known);
      // A token for some types can list only one at a time, which would give wrong counts.
      else if (rights.coversAll("read", prefix)) levels.set(prefix, await scan(db, prefix, signal));
    }
    signal.throwIfAborted();
    this.#levels = levels;
    this.#version = version;
    const roots = rights.prefixes.map((prefix) => branch({ levels, selected }, prefix, prefix || "All keys", ""));
    const keys = rights.keys.map((key) =>
      listItem(key, element("a", { href: linkTo({ key }) }, element("bdi", {}, key))),
    );
    setChildren($("tree"), [...roots, ...keys]);
  }
}

/** Returns the child of `parent` that contains the key, if any does. */
function branchOf(/** @type {string} */ key, /** @type {string} */ parent) {
  const segment = SEGMENT.exec(key.slice(parent.length));
  return segment ? parent + segment[0] : undefined;
}

/** @type {(db: import("../../../clients/js/index.js").Dayfly, prefix: string, signal: AbortSignal) => Promise<Level>} */
async function scan(db, prefix, signal) {
  const level = { counts: new Map(), skipped: new Set(), isPartial: true, at: performance.now() };
  for (let page = 0, after; page < PAGES_MAX; page++) {
    const { keys, next } = await db.keyPage({ prefix, after, limit: 1000 }, { signal });
    const branches = keys.map(({ key }) => branchOf(key, prefix));
    for (const name of branches.filter(Boolean)) {
      if (!level.counts.has(name) && level.counts.size === BRANCHES_MAX) return level;
      level.counts.set(name, (level.counts.get(name) ?? 0) + 1);
    }
    if (!next) return { ...level, isPartial: false };
    const last = branches.at(-1);
    if (last) level.skipped.add(last);
    after = (last && cursorAfter(last, next)) ?? next;
  }
  return level;
}

/**
 * Returns a cursor that skips the rest of a branch. The console ships with its server, so it can
 * rely on the format of `KeyCursor`: a version byte, a type byte and the name, in hexadecimal.
 */
function cursorAfter(/** @type {string} */ prefix, /** @type {string} */ cursor) {
  const name = new TextEncoder().encode(`${prefix}\u{10ffff}`);
  if (name.length > KEY_BYTES_MAX) return undefined;
  return cursor.slice(0, 4) + Array.from(name, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

/** @type {(tree: {levels: Map<string, Level>, selected: string}, prefix: string, label: string, count: string) => HTMLElement} */
function branch({ levels, selected }, prefix, label, count) {
  const properties = { value: prefix, title: prefix, ariaCurrent: prefix === selected };
  const button = element(
    "button",
    properties,
    element("bdi", {}, label),
    element("span", { className: "muted" }, count),
  );
  button.dataset.identity = "branch";
  const level = levels.get(prefix);
  if (!level) return listItem(`>${prefix}`, button);
  const { counts, skipped, isPartial } = level;
  const children = [...new Set([...counts.keys(), branchOf(selected, prefix) ?? ""])].filter(Boolean).map((name) => {
    const keys = counts.has(name) ? number(counts.get(name) ?? 0) + (skipped.has(name) ? "+" : "") : "";
    return branch({ levels, selected }, name, name.slice(prefix.length), keys);
  });
  if (isPartial) children.push(element("li", { className: "muted" }, "Type a prefix to find more."));
  const list = element("ul", {}, ...children);
  list.dataset.identity = "children";
  return listItem(`>${prefix}`, button, list);
}
