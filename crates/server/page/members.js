// The table of members.

import { element, setChildren, setText } from "./dom.js";

/** @typedef {{name: string, state: string, host?: string, region?: string, zone?: string, agrees?: boolean}} Member */

const ROWS_MAX = 100;
const STATES = ["awake", "dormant", "gone"];

/** @type {(session: import("./session.js").Session, members: Member[]) => void} */
export function showMembers({ $ }, members) {
  const awake = members.filter(({ state }) => state === "awake");
  const agreeing = awake.filter(({ agrees }) => agrees).length;
  const cut = members.length > ROWS_MAX ? ` · ${ROWS_MAX} of ${members.length} shown` : "";
  setText($("agreement"), `${agreeing} of ${awake.length} awake members agree${cut}`);
  // If the list is truncated, show diverged members first. Otherwise keep the row order stable.
  const rank = (/** @type {Member} */ { state, agrees }) =>
    2 * STATES.indexOf(state) + (cut && agrees === false ? 0 : 1);
  const sorted = members.toSorted((a, b) => rank(a) - rank(b));
  setChildren($("members"), sorted.slice(0, ROWS_MAX).map(row));
  $("membership").hidden = false;
}

function row(/** @type {Member} */ { name, state, host, region, zone, agrees }) {
  const data = agrees === undefined ? "unknown" : agrees ? "agrees" : "differs";
  const cells = [name, state, [host, region, zone].filter(Boolean).join(" · ")].map((text) => element("td", {}, text));
  return element("tr", {}, ...cells, element("td", { className: data }, data));
}
