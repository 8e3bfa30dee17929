// The list of keys, with each key's value, size and TTL.

import { stringify } from "../client/index.js";
import { db, report } from "./access.js";
import { countdown } from "./countdown.js";
import { $, element, listItem, setChildren, setText } from "./dom.js";
import { isOpen } from "./editor.js";
import { bytes, number } from "./format.js";
import { linkTo, onLink } from "./links.js";
import { onBranch, refreshTree } from "./tree.js";

const PAGE_KEYS = 50;
/** The start cursor of each page up to the current one. */
let cursors = [];
let next;
let loading;

$("prefix").oninput = () => turnTo([]);
$("previous").onclick = () => turnTo(cursors.slice(0, -1));
$("next").onclick = () => next && turnTo([...cursors, next]);
onBranch((prefix) => {
  $("prefix").value = prefix;
  turnTo([]);
});
onLink(({ key }) => key && refreshKeys());

export async function refreshKeys() {
  loading?.abort();
  const { signal } = (loading = new AbortController());
  try {
    const filter = { prefix: $("prefix").value, after: cursors.at(-1), limit: PAGE_KEYS, details: true };
    const page = await db.keyPage(filter, { signal });
    next = page.next;
    setChildren("keys", page.keys.map(item));
    setText("keys-error", "");
    $("no-keys").hidden = page.keys.length > 0;
    $("previous").disabled = cursors.length === 0;
    $("next").disabled = !next;
    $("pages").hidden = cursors.length === 0 && !next;
    await refreshTree(filter.prefix, signal);
  } catch (error) {
    if (!signal.aborted) report("keys-error", error);
  }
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
