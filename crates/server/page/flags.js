// The feature flags under the providers' default prefix, each with a switch and its rollout.

import { FLAG_TYPES } from "../client/flags/flag-rules.js";
import { stringify } from "../client/index.js";
import { db, report, strictClient } from "./access.js";
import { $, arrange, element, setText } from "./dom.js";
import { percentOf, withPercent } from "./flag-percent.js";
import { linkTo } from "./links.js";

/** @typedef {{type: string, key: string, value: any}} Flag */

const PREFIX = "flags/";
const FLAGS_MAX = 200;

/** @type {Map<string, ReturnType<typeof createRow>>} */
let rows = new Map();
/** @type {AbortController | undefined} */
let loading;
let written = () => {};

export const onFlagWrite = (/** @type {() => void} */ callback) => (written = callback);

$("add-flag").onsubmit = async (event) => {
  event.preventDefault();
  const key = PREFIX + $("flag-name").value.trim();
  const isAdded = await write(async () => {
    const { values } = await strictClient().read(FLAG_TYPES.map((type) => ({ type, key })));
    if (values.some((value) => value !== undefined)) throw new Error(`${key} already exists.`);
    await db.lwwregister(key).set(false);
  });
  if (isAdded) $("flag-name").value = "";
};

export async function refreshFlags() {
  loading?.abort();
  const { signal } = (loading = new AbortController());
  try {
    const { values, next } = await db.page({ prefix: PREFIX, limit: FLAGS_MAX }, { signal });
    const previous = rows;
    rows = new Map();
    for (const flag of effective(values)) {
      rows.set(flag.key, previous.get(flag.key) ?? createRow(flag));
      rows.get(flag.key).show(flag);
    }
    arrange(
      $("flags"),
      Array.from(rows.values(), ({ node }) => node),
    );
    setText("flags-note", next ? `Only the first ${FLAGS_MAX} are shown.` : rows.size > 0 ? "" : "No flags yet.");
  } catch (error) {
    if (!signal.aborted) report("flags-note", error);
  }
}

/** Of the keys with one name, returns the one that a provider reads. */
function effective(/** @type {Flag[]} */ entries) {
  const rank = (/** @type {Flag} */ { type }) => FLAG_TYPES.indexOf(type);
  const flags = entries.filter((entry) => rank(entry) >= 0);
  return flags.filter((flag) => !flags.some((other) => other.key === flag.key && rank(other) < rank(flag)));
}

function createRow(/** @type {Flag} */ flag) {
  const name = flag.key.slice(PREFIX.length);
  const link = element("a", { title: name }, element("bdi", {}, name));
  const toggle = element("input", { type: "checkbox", role: "switch", ariaLabel: `Switch ${name}` });
  const share = element("input", { type: "number", min: 0, max: 100, step: 0.01, required: true });
  share.ariaLabel = `Rollout of ${name}, in percent`;
  const [rollout, note] = [element("span", { className: "muted" }, share, " % of users"), element("code", {})];
  let isEdited = false;
  async function save(/** @type {number} */ percent) {
    await write(() => setPercent(flag, percent));
    isEdited = false;
    await refreshFlags();
  }
  for (const input of [toggle, share]) input.oninput = () => (isEdited = true);
  toggle.onchange = () => save(toggle.checked ? 100 : 0);
  share.onchange = () => share.reportValidity() && save(share.valueAsNumber);
  share.onblur = () => (isEdited &&= share.validity.valid && share.valueAsNumber !== percentOf(flag.value));
  return {
    node: element("li", {}, link, note, rollout, toggle),
    show(/** @type {Flag} */ latest) {
      flag = latest;
      const percent = percentOf(flag.value);
      link.href = linkTo({ type: flag.type, key: flag.key });
      toggle.hidden = percent === undefined;
      rollout.hidden = toggle.hidden || flag.type !== "lwwregister";
      note.textContent = toggle.hidden ? stringify(flag.value) : describeOverrides(flag.value.overrides);
      if (!isEdited) [toggle.checked, share.value] = [percent > 0, String(percent ?? "")];
    },
  };
}

function describeOverrides(/** @type {object | undefined} */ overrides) {
  const { length } = Object.keys(overrides ?? {});
  return length > 0 ? `${length} override${length === 1 ? "" : "s"}` : "";
}

/** Reads the flag again, so that overrides which were added since the last poll are kept. */
async function setPercent(/** @type {Flag} */ { type, key }, /** @type {number} */ percent) {
  const handle = strictClient()[type](key);
  if (type !== "lwwregister") return percent > 0 ? handle.enable() : handle.disable();
  const stored = await handle.get();
  if (percentOf(stored) === undefined) throw new Error(`${key} has changed meanwhile, so nothing was saved.`);
  await handle.set(withPercent(stored, percent));
}

async function write(/** @type {() => Promise<unknown>} */ change) {
  setText("flags-error", "");
  try {
    await change();
    written();
    return true;
  } catch (error) {
    report("flags-error", error);
    return false;
  }
}
