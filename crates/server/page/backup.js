// Downloads and restores the file of `dayfly export`. The replica checks it.

import { Control, action, button } from "./control.js";
import { element } from "./dom.js";
import { number } from "./format.js";
import { explain } from "./messages.js";

/**
 * @typedef {import("./session.js").Session} Session
 * @typedef {import("./control.js").Status} Status
 * @typedef {import("../../../clients/js/index.js").Dayfly} Dayfly
 */

/** How often an export starts again because a trigger wrote during it. */
const RESTARTS_MAX = 2;

export function mountBackup(/** @type {Session} */ session) {
  const { $, db, rights } = session;
  if (!rights.isAdmin || !rights.coversAll("read", "")) return $("backup").remove();
  const chooser = element("input", { type: "file", hidden: true });
  const mayRestore = rights.coversAll("write", "") && rights.coversAll("delete", "");
  const buttons = [
    button("Download", { id: "download" }),
    action("Restore…", () => chooser.click(), { id: "restore", hidden: !mayRestore }),
  ];
  const { node, status } = new Control("backup", [...buttons, chooser], (own) => run(() => download(db, own)));
  /** @type {(job: () => Promise<unknown>) => Promise<void>} */
  async function run(job) {
    if (status.node.dataset.state === "pending") return;
    status.show("pending", "Working…");
    await job().catch((error) => status.show("failed", `${error.summary ?? "The download failed."} ${explain(error)}`));
  }
  chooser.onchange = () => {
    const file = chooser.files?.[0];
    chooser.value = "";
    if (file) void run(() => restore(session, status, file));
  };
  $("backup").append(node);
}

async function download(/** @type {Dayfly} */ db, /** @type {Status} */ status) {
  const lines = await exportLines(db);
  const name = `dayfly-${new Date().toISOString().slice(0, 19).replaceAll(":", "")}.jsonl`;
  const href = URL.createObjectURL(new Blob(lines.map((line) => `${line}\n`)));
  element("a", { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
  status.show("saved", `Downloaded ${name}.`);
}

/** Triggers are exported last, so one that fires meanwhile would be done without its write. */
async function exportLines(/** @type {Dayfly} */ db) {
  for (let restarts = 0; restarts <= RESTARTS_MAX; restarts++) {
    const earlier = new Set();
    const lines = [];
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

async function restore(/** @type {Session} */ { db, changes }, /** @type {Status} */ status, /** @type {File} */ file) {
  const lines = await readLines(file).catch(failWith("Nothing was restored."));
  const { imported } = await db.import(lines, { replace: true, dryRun: true }).catch(failWith("Nothing was restored."));
  const effect =
    "Each key in the file will equal the backup, and lose what was added since. " +
    "Other keys stay, and so do those whose backup has expired.";
  if (!confirm(`Restore ${number(imported)} items from ${file.name}? ${effect}`)) return status.show("", "");
  await changes.submit(status, `Restore ${file.name}`, async () => {
    const incomplete = failWith("The restore is incomplete, and is safe to run again.");
    const totals = await db.import(lines, { ...changes.options, replace: true }).catch(incomplete);
    return `Restored ${number(totals.imported)} items, and skipped ${number(totals.expired)} expired ones.`;
  });
}

function failWith(/** @type {string} */ summary) {
  return (/** @type {Error} */ error) => Promise.reject(Object.assign(error, { summary }));
}

async function readLines(/** @type {File} */ file) {
  const bytes = await file.arrayBuffer();
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(bytes).trimEnd().split("\n");
  } catch {
    throw new Error("The file is not UTF-8 text. It may be compressed or cut off, or saved as UTF-16.");
  }
}
