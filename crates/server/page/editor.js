// The editor for the selected key.

import { parse, stringify } from "../client/index.js";
import { db, report } from "./access.js";
import { countdown } from "./countdown.js";
import { $, setText } from "./dom.js";
import { prettyJson } from "./format.js";
import { isCollection, toItems } from "./items.js";
import { linkTo, onLink } from "./links.js";
import { resetOtherTypes, showOtherTypes } from "./other-types.js";
import { onSave, resetRegister, showRegister } from "./register.js";
import { onEdit, resetTable, showTable } from "./table.js";

const ELEMENTS = '["anna", "ben"]';
const SIDE = '{"type": "gcounter", "increment": 1}';
/** The operations of each type, with an example of the argument if there is one. */
const TYPES = {
  gcounter: { increment: "1" },
  pncounter: { increment: "1", decrement: "1" },
  bcounter: { increment: "1", decrement: "1", unlock: "" },
  lexcounter: { increment: "1", decrement: "1" },
  gset: { add: ELEMENTS },
  orset: { add: ELEMENTS, remove: ELEMENTS },
  rwset: { add: ELEMENTS, remove: ELEMENTS },
  twopset: { add: ELEMENTS, remove: ELEMENTS },
  lwwregister: { set: '"text"' },
  mvregister: { set: '"text"' },
  maxregister: { set: "42" },
  minregister: { set: "42" },
  ivar: { set: '"text"' },
  ewflag: { enable: "", disable: "" },
  dwflag: { enable: "", disable: "" },
  map: { update: '{"pears": {"type": "pncounter", "increment": 1}}', remove: '["pears"]' },
  pair: { fst: SIDE, snd: SIDE },
};
export const TYPE_NAMES = Object.keys(TYPES);
const TYPING_MS = 200;
const PAGE_ITEMS = 100;

// Kept outside the form, because an input element strips line breaks from a key.
let current = { type: "gcounter", key: "" };
let watching, typing, written;
let writing = false;
/** Whether the user has picked the operation since selecting the key. */
let isOperationChosen = false;
let exists = false;
/** The start cursor of each page of items up to the current one. */
let cursors = [];
let next;

offer("type", TYPES);
offer(
  "add-type",
  Object.fromEntries(Object.entries(TYPES).filter(([type]) => !["bcounter", "map", "pair"].includes(type))),
);
$("add-type").value = "lwwregister";
onEdit(write);
onSave(write);
showOperations();
onLink(({ type, key }) => {
  if (!key) return;
  if (Object.hasOwn(TYPES, type)) open(type, key);
  else setText("editor-error", `The link to ${stringify(key)} does not name a known type.`);
});
$("previous-items").onclick = () => turnTo(cursors.slice(0, -1));
$("next-items").onclick = () => next && turnTo([...cursors, next]);
$("new").onclick = () => open(current.type, "");
$("key").oninput = () => select(current.type, $("key").value, TYPING_MS);
$("type").onchange = () => select($("type").value, current.key);
$("operation").onchange = () => {
  isOperationChosen = true;
  showArgument();
};
// A flag's operations take no argument, so the default one would be applied along with the TTL.
$("expires").oninput = () => {
  if (isOperationChosen || !exists || $("argument").placeholder) return;
  $("operation").value = "expire";
  showArgument();
};
$("editor").onsubmit = (event) => {
  event.preventDefault();
  const warning = "Release the locked amount? If the replica that leased it is still alive, it may be spent twice.";
  if ($("operation").value !== "unlock" || confirm(warning)) write(() => [operation()], "Applied.");
};
$("delete").onclick = () => {
  if ($("key").reportValidity() && confirm(`Delete the ${current.type} ${stringify(current.key)} on all replicas?`)) {
    write(() => [{ delete: true }], "Deleted.");
  }
};

export const onWrite = (callback) => (written = callback);
export const isOpen = (type, key) => type === current.type && key === current.key;

function open(type, key) {
  $("type").value = type;
  $("key").value = key;
  $("expires").value = "";
  select(type, key);
  $(key ? "editor-title" : "key").focus();
}

/** Watches the selected key while the tab is visible. */
export async function follow() {
  watching?.abort();
  const { signal } = (watching = new AbortController());
  const { type, key } = current;
  if (!key) return setText("value", "Choose a key, or type the name of a new one.");
  if (document.hidden) return;
  const options = { signal, deadlineMs: Infinity };
  void showOtherTypes(current, signal);
  try {
    if (isCollection(type)) {
      // The client's public methods cannot read a page together with its TTLs.
      const [handle, query] = [db[type](key), { limit: PAGE_ITEMS, after: cursors.at(-1), ttls: true }];
      showItems((await handle._ask(query, options)).json ?? {}, "");
      for await (const body of handle._watch(query, (json) => json ?? {}, options)) showItems(body, "watching");
    } else {
      // A key sorts before all longer keys that start with it, so it comes first if it exists.
      const filter = { type, prefix: key, limit: 1 };
      show(await db.page(filter, options), "");
      for await (const page of db.watch(filter, options)) show(page, "watching");
    }
  } catch (error) {
    if (!signal.aborted) report("live", error);
  }
}

function select(type, key, delayMs = 0) {
  const sameType = type === current.type;
  current = { type, key };
  cursors = [];
  isOperationChosen = exists = false;
  resetTable(type);
  resetRegister();
  resetOtherTypes();
  if (!sameType) showOperations();
  for (const id of ["value", "live", "done", "editor-error"]) setText(id, "");
  watching?.abort();
  clearTimeout(typing);
  typing = setTimeout(() => {
    history.replaceState(null, "", key ? linkTo(current) : "#");
    follow();
  }, delayMs);
}

function show({ values: [first] }, state) {
  const entry = first?.key === current.key ? first : undefined;
  const absent = entry ? "This value is larger than 4 MiB. Read it with dayfly get." : "This key does not exist.";
  setText("value", entry && !entry.too_large ? prettyJson(entry.value) : absent);
  exists = Boolean(entry);
  showRegister(current.type, entry?.value);
  showState(entry?.expires_at, state);
}

function showItems(/** @type {Record<string, any>} */ body, /** @type {string} */ state) {
  const items = toItems(current.type, body);
  next = body.next;
  showTable(items);
  $("previous-items").disabled = cursors.length === 0;
  $("next-items").disabled = !next;
  $("item-pages").hidden = cursors.length === 0 && !next;
  const empty = $("item-pages").hidden ? "This key is empty or does not exist." : "This page is empty.";
  setText("value", items.length > 0 ? prettyJson(body.value) : empty);
  showState(body.expires_at, state);
}

function showState(/** @type {number | undefined} */ deadline, /** @type {string} */ state) {
  $("live").replaceChildren(...(deadline ? ["expires in ", countdown(deadline), state && " · "] : []), state);
}

function turnTo(/** @type {string[]} */ position) {
  cursors = position;
  next = undefined;
  $("items").closest("div").scrollTop = 0;
  follow();
}

/** @type {import("./table.js").Write} */
async function write(makeOperations, success) {
  if (writing) return false;
  writing = true;
  setText("editor-error", "");
  setText("done", "Sending…");
  try {
    await db.batch(makeOperations().map((part) => ({ ...current, ...part })));
    setText("done", success);
    written();
    follow();
    return true;
  } catch (error) {
    setText("done", "");
    report("editor-error", error);
    return false;
  } finally {
    writing = false;
  }
}

function operation() {
  const { value, placeholder: example } = $("argument");
  const expiresIn = $("expires").valueAsNumber || undefined;
  if (expiresIn && example && !value.trim()) return { expire: true, expiresIn };
  try {
    const argument = example ? parse(value, { exactNumbers: true }) : true;
    return { [$("operation").value]: argument, expiresIn };
  } catch {
    throw new Error(`The argument is not valid JSON. Example: ${example}`);
  }
}

function showOperations() {
  offer("operation", { ...TYPES[current.type], expire: "" });
  $("argument").value = "";
  showArgument();
}

function showArgument() {
  $("argument").placeholder = TYPES[current.type][$("operation").value] ?? "";
  $("expires").required = $("operation").value === "expire";
  $("argument-label").hidden = !$("argument").placeholder;
}

function offer(id, choices) {
  $(id).replaceChildren(...Object.keys(choices).map((name) => new Option(name)));
}
