import { $, element, setChildren, setText } from "./dom.js";

const ROWS_MAX = 100;
const STATES = ["awake", "dormant", "gone"];

export function showMembers(members) {
  const awake = members.filter(({ state }) => state === "awake");
  const agreeing = awake.filter(({ agrees }) => agrees).length;
  const cut = members.length > ROWS_MAX ? ` · ${ROWS_MAX} of ${members.length} shown` : "";
  setText("agreement", `${agreeing} of ${awake.length} awake agree${cut}`);
  // In a list that is cut, those that differ matter most. Elsewhere rows should not jump.
  const rank = ({ state, agrees }) => 2 * STATES.indexOf(state) + (cut && agrees === false ? 0 : 1);
  const sorted = members.toSorted((a, b) => rank(a) - rank(b));
  setChildren("members", sorted.slice(0, ROWS_MAX).map(row));
  $("membership").hidden = false;
}

function row({ name, state, host, region, zone, agrees }) {
  const data = agrees === undefined ? "unknown" : agrees ? "agrees" : "differs";
  const cells = [name, state, [host, region, zone].filter(Boolean).join(" · ")].map((text) => element("td", {}, text));
  return element("tr", {}, ...cells, element("td", { className: data }, data));
}
