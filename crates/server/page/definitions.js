// The panels that list views and triggers, and show the selected view's result.

import { stringify } from "../client/index.js";
import { element, listItem, setChildren, setText } from "./dom.js";
import { bytes, prettyJson } from "./format.js";
import { linkTo, onLink } from "./links.js";

/** @typedef {import("./session.js").Session} Session */

const PAGE_ITEMS = 50;

export function mountDefinitions(/** @type {Session} */ session) {
  const { $, db } = session;
  if (!session.rights.isAdmin) return;
  /** @type {string | undefined} */
  let selected;
  async function load(/** @type {AbortSignal} */ signal) {
    if (!selected) return;
    const { value, filling } = await db.view(selected).read({ signal });
    setText($("view-value"), prettyJson(value));
    setText($("view-state"), filling ? "Still being computed from existing data." : "");
  }
  const result = session.poller({ load, error: $("view-error") });
  const views = mountList(session, "views", (view) => viewItem(view, selected));
  mountList(session, "triggers", triggerItem);
  onLink(session.signal, ({ view }) => {
    if (!view) return;
    selected = view;
    setText($("view-title"), view);
    for (const id of ["view-value", "view-state"]) setText($(id), "");
    $("view").hidden = false;
    $("view-title").focus();
    for (const poller of [result, views]) poller.refresh();
  });
}

/**
 * @param {Session} session
 * @param {"views" | "triggers"} list
 * @param {(item: any) => HTMLElement} render
 */
function mountList(session, list, render) {
  const { $, db } = session;
  let limit = PAGE_ITEMS;
  async function load(/** @type {AbortSignal} */ signal) {
    const items = [];
    for await (const item of db[list]({}, { signal })) if (items.push(item) > limit) break;
    setChildren($(list), items.slice(0, limit).map(render));
    setText($(`${list}-note`), items.length > 0 ? "" : `No ${list} are defined.`);
    $(`more-${list}`).hidden = items.length <= limit;
  }
  const poller = session.poller({ load, error: $(`${list}-error`) });
  $(`more-${list}`).onclick = () => {
    limit += PAGE_ITEMS;
    poller.refresh();
  };
  $(list).parentElement.hidden = false;
  poller.refresh();
  return poller;
}

/** @type {(item: {view: string, definition: unknown, bytes: number}, selected?: string) => HTMLElement} */
function viewItem({ view, definition, bytes: size }, selected) {
  const link = element("a", { href: linkTo({ view }), ariaCurrent: view === selected }, element("bdi", {}, view));
  const memory = element("span", { className: "muted" }, bytes(size));
  return listItem(view, link, memory, element("code", {}, stringify(definition)));
}

/** @param {{trigger: string, state: string, attempts: number, error?: string, definition: any}} item */
function triggerItem({ trigger, state, attempts, error = "", definition }) {
  const { until, ...source } = definition.when;
  const link = element("a", { href: linkTo(source) }, source.view ?? source.key);
  return listItem(
    trigger,
    element("bdi", {}, trigger),
    element("span", { className: "muted" }, attempts > 1 ? `${state}, ${attempts} attempts` : state),
    element("p", {}, "When ", link, ` reaches ${stringify(until)}, ${describeAction(definition)}.`),
    element("p", { className: "error" }, error),
  );
}

/**
 * Names only the host of a webhook, because its path and headers often hold secrets.
 * @param {{write?: {key: string}[], call?: {url: string}, invoke?: {function: string}}} definition
 */
function describeAction({ write, call, invoke }) {
  if (write) return `write to ${[...new Set(write.map(({ key }) => key))].join(", ")}`;
  return call ? `call ${call.url.split(/[/?]/)[2]}` : `invoke ${invoke?.function}`;
}
