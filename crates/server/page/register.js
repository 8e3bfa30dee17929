// Edits the JSON of the selected register in place.

import { parse } from "../client/index.js";
import { $ } from "./dom.js";
import { layOut } from "./format.js";

const EDITABLE = ["lwwregister", "mvregister", "maxregister", "minregister"];

/** The value that an edit starts from, or undefined if there is none to edit. */
let shown;
/** @type {import("./table.js").Write} */
let write;

$("edit").onclick = () => {
  $("json").value = layOut(shown, "");
  $("json").rows = Math.min(20, $("json").value.split("\n").length + 1);
  setEditing(true);
  $("json").focus();
};
$("cancel").onclick = close;
$("save").onclick = save;
$("json").onkeydown = (event) => {
  if (event.key === "Escape") close();
  if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) save();
};

export const onSave = (/** @type {import("./table.js").Write} */ callback) => (write = callback);

/** Offers to edit this value. An edit in progress is not disturbed. */
export function showRegister(/** @type {string} */ type, /** @type {any} */ value) {
  // Of concurrent values, one is edited and then replaces them all.
  shown = !EDITABLE.includes(type) ? undefined : type === "mvregister" ? value?.[0] : value;
  setEditing(!$("editing").hidden);
}

/** Discards an unsaved edit, which belongs to the previous key. */
export function resetRegister() {
  shown = undefined;
  setEditing(false);
}

function setEditing(/** @type {boolean} */ isEditing) {
  [$("editing").hidden, $("value").hidden] = [!isEditing, isEditing];
  $("edit").hidden = isEditing || shown === undefined;
}

function close() {
  setEditing(false);
  $("edit").focus();
}

async function save() {
  if (await write(() => [{ set: parseEdit() }], "Saved.")) close();
}

function parseEdit() {
  try {
    return parse($("json").value, { exactNumbers: true });
  } catch (error) {
    throw new Error(`The value is not valid JSON, so nothing was saved: ${error.message}`);
  }
}
