// Downloads and restores the file of `dayfly export`, with the same checks as the commands.

import { report, strictClient } from "./access.js";
import { $, element, setText } from "./dom.js";
import { number } from "./format.js";

/** How often an export starts again because a trigger wrote during it. */
const RESTARTS_MAX = 2;
let restored = () => {};

export const onRestore = (/** @type {() => void} */ callback) => (restored = callback);

$("download").onclick = () => run(download);
$("restore").onclick = () => $("backup-file").click();
$("backup-file").onchange = () => {
  const [file] = $("backup-file").files;
  $("backup-file").value = "";
  if (file) run(() => restore(file));
};

/** @param {() => Promise<string>} job Returns its summary. */
async function run(job) {
  $("download").disabled = $("restore").disabled = true;
  setText("backup-error", "");
  setText("backup-state", "Working…");
  try {
    setText("backup-state", await job());
  } catch (error) {
    setText("backup-state", "");
    report("backup-error", error);
  } finally {
    $("download").disabled = $("restore").disabled = false;
  }
}

async function download() {
  const lines = await exportLines();
  const name = `dayfly-${new Date().toISOString().slice(0, 19).replaceAll(":", "")}.jsonl`;
  const href = URL.createObjectURL(new Blob(lines.map((line) => `${line}\n`)));
  element("a", { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
  return `Downloaded ${name}.`;
}

/** Triggers are exported last, so one that fires meanwhile would be done without its write. */
async function exportLines() {
  const db = strictClient();
  for (let restarts = 0; restarts <= RESTARTS_MAX; restarts++) {
    const [earlier, lines] = [new Set(), []];
    for await (const trigger of db.triggers()) if (hasWritten(trigger)) earlier.add(trigger.id);
    for await (const line of db.export()) lines.push(line);
    const triggers = lines.filter((line) => line.startsWith('{"trigger":')).map((line) => JSON.parse(line));
    if (triggers.filter(hasWritten).every(({ id }) => earlier.has(id))) return lines;
  }
  throw new Error("Triggers kept firing during the export, which might lack their writes. Try again.");
}

function hasWritten(/** @type {{state: string, definition: {write?: unknown}}} */ { state, definition }) {
  return state === "done" && definition.write !== undefined;
}

async function restore(/** @type {File} */ file) {
  const db = strictClient();
  const lines = await readExport(file).catch(failWith("Nothing was restored"));
  const { imported } = await db.import(lines, { dryRun: true }).catch(failWith("Nothing was restored"));
  const question = `Restore ${number(imported)} items from ${file.name}? They replace current values, and other keys stay.`;
  if (!confirm(question)) return "";
  const incomplete = failWith("The restore is incomplete, and is safe to run again");
  // Otherwise the restored data would fire these triggers again, if they are already defined.
  await db.import(lines.filter((line) => JSON.parse(line).state === "done")).catch(incomplete);
  const totals = await db.import(lines).catch(incomplete);
  restored();
  return `Restored ${number(totals.imported)} items, and skipped ${number(totals.expired)} expired ones.`;
}

function failWith(/** @type {string} */ consequence) {
  return (/** @type {Error & {code?: string}} */ cause) => {
    throw Object.assign(new Error(`${consequence}: ${cause.message}`, { cause }), { code: cause.code });
  };
}

/** Returns the lines of a file that holds one or more whole exports. */
async function readExport(/** @type {File} */ file) {
  const lines = decode(await file.arrayBuffer())
    .split("\n")
    .map((line) => line.trim());
  const [first, ...rest] = lines.filter(Boolean).map(parseLine);
  if (first?.dayfly_export === undefined) throw new Error(`${file.name} is not a Dayfly export.`);
  let isOpen = true;
  for (const line of rest) {
    if (!line || isOpen === "dayfly_export" in line) throw new Error(`${file.name} is cut off or damaged.`);
    isOpen = !line.end;
  }
  if (isOpen) throw new Error(`${file.name} is cut off, because its last line is missing.`);
  return lines.filter(Boolean);
}

function decode(/** @type {ArrayBuffer} */ bytes) {
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(bytes);
  } catch {
    throw new Error("the file is not UTF-8 text. If it is compressed, unpack it first.");
  }
}

/** Returns undefined for a line that is not a JSON object. */
function parseLine(/** @type {string} */ line) {
  try {
    return line.startsWith("{") ? JSON.parse(line) : undefined;
  } catch {
    return undefined;
  }
}
