// The list of keys, with each key's value, size and TTL.

import { stringify } from "../client/index.js";
import { countdown } from "./countdown.js";
import { element, listItem, setChildren, setText } from "./dom.js";
import { bytes, number } from "./format.js";
import { isSet } from "./items.js";
import { linkTo } from "./links.js";
import { Pager } from "./pager.js";
import { findKeys, matcher } from "./search.js";
import { PrefixTree } from "./tree.js";

const PAGE_KEYS = 50;
/** A search scans the keys, so polling repeats it only this often. */
const RESCAN_MS = 15_000;

export class KeyList {
  #session;
  #editor;
  #tree;
  #poller;
  /** @type {Pager<import("./search.js").Position>} */
  #pager;
  /** @type {any[]} */
  #keys = [];

  constructor(
    /** @type {import("./session.js").Session} */ session,
    /** @type {import("./editor.js").Editor} */ editor,
  ) {
    const { $ } = session;
    this.#session = session;
    this.#editor = editor;
    const intervalMs = () => (this.#isScanning ? RESCAN_MS : undefined);
    this.#poller = session.poller({ load: (signal) => this.#load(signal), error: $("keys-error"), intervalMs });
    this.#pager = new Pager("Keys", $("keys"), () => this.#search());
    this.#tree = new PrefixTree(session, (prefix) => this.#setPrefix(prefix));
    editor.onOpen = () => this.#render();
    $("key-list").append(this.#pager.node);
    $("prefix").oninput = () => this.#setPrefix($("prefix").value);
    $("search").oninput = $("key-type").onchange = () => this.#pager.restart();
  }

  start() {
    const { $, rights } = this.#session;
    $("key-list").hidden = rights.prefixes.length === 0;
    $("prefixes").hidden = rights.prefixes.length + rights.keys.length === 0;
    $("no-rights").hidden = !$("prefixes").hidden || rights.isAdmin;
    this.#setPrefix(rights.prefixes[0] ?? "");
  }

  get #isScanning() {
    const { $ } = this.#session;
    return Boolean($("search").value || ($("key-type").value && !this.#requiredType));
  }

  /** The selected type, if the token may list only one type at a time. */
  get #requiredType() {
    const { $, rights } = this.#session;
    return rights.coversAll("read", $("prefix").value) ? undefined : $("key-type").value;
  }

  #setPrefix(/** @type {string} */ prefix) {
    const { $, rights } = this.#session;
    if ($("prefix").value !== prefix) $("prefix").value = prefix;
    const all = rights.coversAll("read", prefix) ? [new Option("all types", "")] : [];
    const option = (/** @type {string} */ type) => new Option(type, type, false, type === $("key-type").value);
    $("key-type").replaceChildren(...all, ...rights.typesUnder(prefix).map(option));
    this.#pager.restart();
  }

  #search() {
    const { $ } = this.#session;
    $("keys").ariaBusy = true;
    if (this.#isScanning) setText($("keys-note"), "Searching…");
    this.#poller.refresh();
  }

  async #load(/** @type {AbortSignal} */ signal) {
    const { $, rights } = this.#session;
    const prefix = $("prefix").value;
    const mayList = rights.typesUnder(prefix).length > 0;
    const { keys, next } = mayList ? await this.#loadPage(prefix, signal) : { keys: [] };
    signal.throwIfAborted();
    this.#keys = keys;
    this.#render();
    this.#pager.show(keys.length, next);
    const empty = next ? "No match yet. Next searches on." : this.#isScanning ? "No key matches." : "No keys here yet.";
    setText($("keys-note"), keys.length > 0 ? "" : mayList ? empty : "Your token does not cover this prefix.");
    $("keys").ariaBusy = false;
    await this.#tree.refresh(prefix, signal);
  }

  async #loadPage(/** @type {string} */ prefix, /** @type {AbortSignal} */ signal) {
    const { $, db } = this.#session;
    const filter = { prefix, type: $("key-type").value || undefined, details: true };
    const matches = $("search").value ? matcher($("search").value) : undefined;
    return findKeys(db, { filter, matches, limit: PAGE_KEYS }, this.#pager.cursor, signal);
  }

  #render() {
    const items = this.#keys.map((key) => item(key, this.#editor.isOpen(key)));
    setChildren(this.#session.$("keys"), items);
  }
}

/** @type {(details: Record<string, any>, isOpen: boolean) => HTMLElement} */
function item({ key, type, value, size, bytes: memory, expires_at }, isOpen) {
  const href = linkTo({ type, key });
  const unit = `${isSet(type) ? "element" : "field"}${size === 1 ? "" : "s"}`;
  const count = size === undefined ? "large value" : `${number(size)} ${unit}`;
  return listItem(
    href,
    element("a", { href, title: key, ariaCurrent: isOpen }, element("bdi", {}, key)),
    element("span", { className: "muted" }, type),
    element("code", { title: size === undefined ? "" : count }, value === undefined ? `(${count})` : stringify(value)),
    element("span", { className: "muted" }, bytes(memory)),
    element("span", {}, countdown(expires_at)),
  );
}
