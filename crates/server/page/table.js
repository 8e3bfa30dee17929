// The items of the selected set, map or pair, as a table that can be edited in place.

import { parse, stringify } from "../client/index.js";
import { countdown } from "./countdown.js";
import { $, arrange, element } from "./dom.js";
import { assignment, canEdit, canRemove, identity, isSet, removal } from "./items.js";

/**
 * @typedef {import("./items.js").Item} Item
 * @typedef {(makeOperations: () => object[], success: string) => Promise<boolean>} Write
 */

/** @type {Map<string, ReturnType<typeof createRow>>} */
let rows = new Map();
let keyType = "";
/** @type {Write} */
let write;

$("add").onclick = add;
$("add-field").onkeydown = $("add-value").onkeydown = (event) => onEnter(event, add);

export const onEdit = (/** @type {Write} */ callback) => (write = callback);

/** Hides the table and discards unsaved edits, which belong to the previous key. */
export function resetTable(/** @type {string} */ type) {
  keyType = type;
  rows.clear();
  $("collection").hidden = true;
  $("add-field").value = $("add-value").value = "";
  $("adding").hidden = type === "pair";
  for (const part of document.querySelectorAll(".of-field")) part.hidden = isSet(type);
}

export function showTable(/** @type {Item[]} */ items) {
  const previous = rows;
  rows = new Map();
  for (const item of items) {
    const row = previous.get(identity(item)) ?? createRow(item);
    row.show(item);
    rows.set(identity(item), row);
  }
  arrange(
    $("items"),
    Array.from(rows.values(), ({ node }) => node),
  );
  $("collection").hidden = false;
}

function createRow(/** @type {Item} */ item) {
  const [field, ttl] = [item.path.join(" › "), element("td", {})];
  const name = isSet(item.type) ? `${field} ${stringify(item.value)}`.trim() : field;
  const input = element("input", { ariaLabel: `Value of ${name}`, readOnly: !canEdit(item), spellcheck: false });
  const remove = element("button", { type: "button", ariaLabel: `Remove ${name}`, title: "Remove" }, "×");
  // An edit is relative to the value that the user saw, so it keeps concurrent increments.
  let shown = item.value;
  const isEdited = () => input.value !== stringify(shown);
  const display = (value) => {
    shown = value;
    if (isEdited()) input.value = stringify(value);
    input.className = "";
  };
  async function save() {
    const text = input.value;
    const operations = () => assignment(keyType, { ...item, value: shown }, parseValue(text));
    if (isEdited() && (await write(operations, "Saved."))) display(parseValue(text));
  }
  display(item.value);
  input.oninput = () => (input.className = isEdited() ? "edited" : "");
  input.onkeydown = (event) => (event.key === "Escape" ? display(item.value) : onEnter(event, save));
  // A field can be removed only as a whole, although each of its types and values has a row.
  const question = `Remove ${isSet(item.type) ? name : `the field ${field} with all its values`} on all replicas?`;
  remove.onclick = () => confirm(question) && write(() => removal(keyType, item), "Removed.");
  const labels = [
    element("td", { title: field }, element("bdi", {}, field)),
    element("td", { className: "muted" }, item.type),
  ];
  const cells = [element("td", {}, input), ttl, element("td", {}, canRemove(keyType, item) ? remove : "")];
  return {
    node: element("tr", {}, ...(isSet(keyType) ? [] : labels), ...cells),
    show(/** @type {Item} */ latest) {
      item = latest;
      if (!isEdited()) display(item.value);
      ttl.replaceChildren(countdown(item.expiresAt));
    },
  };
}

async function add() {
  const item = isSet(keyType)
    ? { path: [], type: keyType }
    : { path: [$("add-field").value], type: $("add-type").value };
  if (await write(() => assignment(keyType, item, parseValue($("add-value").value)), "Added.")) {
    $("add-field").value = $("add-value").value = "";
  }
}

function parseValue(/** @type {string} */ text) {
  try {
    return parse(text, { exactNumbers: true });
  } catch {
    throw new Error('The value is not valid JSON. Put quotes around text, as in "anna".');
  }
}

/** Runs the action instead of submitting the surrounding form. */
function onEnter(/** @type {KeyboardEvent} */ event, /** @type {() => unknown} */ action) {
  if (event.key !== "Enter" || event.isComposing) return;
  event.preventDefault();
  action();
}
