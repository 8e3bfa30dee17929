import { db, report } from "./access.js";
import { $, element, setChildren, setText } from "./dom.js";
import { isOpen, open } from "./editor.js";

const PAGE_KEYS = 50;
/** The start cursor of each page up to the current one. */
let cursors = [];
let next;
let loading;

$("prefix").oninput = () => turnTo([]);
$("previous").onclick = () => turnTo(cursors.slice(0, -1));
$("next").onclick = () => next && turnTo([...cursors, next]);

export async function refreshKeys() {
  loading?.abort();
  const { signal } = (loading = new AbortController());
  try {
    const page = await db.keyPage({ prefix: $("prefix").value, after: cursors.at(-1), limit: PAGE_KEYS }, { signal });
    next = page.next;
    setChildren("keys", page.keys.map(item));
    setText("keys-error", "");
    $("no-keys").hidden = page.keys.length > 0;
    $("previous").disabled = cursors.length === 0;
    $("next").disabled = !next;
    $("pages").hidden = cursors.length === 0 && !next;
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

function item({ key, type }) {
  const onclick = () => {
    open(type, key);
    refreshKeys();
  };
  const parts = [element("bdi", {}, key), element("span", { className: "muted" }, type)];
  return element("li", {}, element("button", { className: "row", ariaCurrent: isOpen(type, key), onclick }, ...parts));
}
