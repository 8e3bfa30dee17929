// The list of keys, with each key's value, size and TTL.

import { stringify } from "../client/index.js";
import { db, report } from "./access.js";
import { countdown } from "./countdown.js";
import { $, element, listItem, setChildren, setText } from "./dom.js";
import { isOpen, TYPE_NAMES } from "./editor.js";
import { bytes, number } from "./format.js";
import { linkTo, onLink } from "./links.js";
import { findKeys } from "./search.js";
import { onBranch, refreshTree } from "./tree.js";

const PAGE_KEYS = 50;
/** A search scans the keys, so polling repeats it only this often. */
const RESCAN_MS = 15_000;
/** @type {import("./search.js").Position[]} The start of each page up to the current one. */
let cursors = [];
let next;
let loading;
let searchedAt = -Infinity;

$("key-type").append(...TYPE_NAMES.map((name) => new Option(name)));
$("prefix").oninput = $("search").oninput = $("key-type").onchange = () => turnTo([]);
$("previous").onclick = () => turnTo(cursors.slice(0, -1));
$("next").onclick = () => next && turnTo([...cursors, next]);
onBranch((prefix) => {
  $("prefix").value = prefix;
  turnTo([]);
});
onLink(({ key }) => key && refreshKeys());

const isSearching = () => Boolean($("search").value || $("key-type").value);

export async function pollKeys() {
  if (!isSearching() || performance.now() - searchedAt >= RESCAN_MS) await refreshKeys();
}

export async function refreshKeys() {
  searchedAt = performance.now();
  loading?.abort();
  const { signal } = (loading = new AbortController());
  try {
    const prefix = $("prefix").value;
    const page = await loadPage(prefix, cursors.at(-1) ?? {}, signal);
    next = page.next;
    setChildren("keys", page.keys.map(item));
    setText("keys-error", "");
    setText(
      "no-keys",
      next ? "No match yet. Next searches on." : isSearching() ? "No key matches." : "No keys here yet.",
    );
    $("no-keys").hidden = page.keys.length > 0;
    $("previous").disabled = cursors.length === 0;
    $("next").disabled = !next;
    $("pages").hidden = cursors.length === 0 && !next;
    await refreshTree(prefix, signal);
  } catch (error) {
    if (!signal.aborted) report("keys-error", error);
  }
}

async function loadPage(prefix, position, signal) {
  const search = { prefix, pattern: $("search").value, type: $("key-type").value };
  if (isSearching()) return findKeys(search, position, PAGE_KEYS, signal);
  const page = await db.keyPage({ prefix, after: position.after, limit: PAGE_KEYS, details: true }, { signal });
  return { keys: page.keys, next: page.next && { after: page.next } };
}

function turnTo(position) {
  cursors = position;
  next = undefined;
  $("keys").scrollTop = 0;
  refreshKeys();
}

function item({ key, type, value, size, bytes: memory, expires_at }) {
  const href = linkTo({ type, key });
  const unit = `${type.endsWith("set") ? "element" : "field"}${size === 1 ? "" : "s"}`;
  const count = size === undefined ? "large value" : `${number(size)} ${unit}`;
  return listItem(
    href,
    element("a", { href, title: key, ariaCurrent: isOpen(type, key) }, element("bdi", {}, key)),
    element("span", { className: "muted" }, type),
    element("code", { title: size === undefined ? "" : count }, value === undefined ? `(${count})` : stringify(value)),
    element("span", { className: "muted" }, bytes(memory)),
    element("span", {}, countdown(expires_at)),
  );
}
