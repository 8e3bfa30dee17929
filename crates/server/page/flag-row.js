// One feature flag, with its switch and its rollout.

import { FlagRules } from "../client/flags/flag-rules.js";
import { stringify } from "../client/index.js";
import { Control, field } from "./control.js";
import { element, setText } from "./dom.js";
import { percentOf, withPercent } from "./flag-percent.js";
import { parsePercent } from "./input.js";
import { linkTo } from "./links.js";
import { Notice } from "./messages.js";

/** @typedef {{type: string, key: string, value: any}} Flag */

export const PREFIX = "flags/";

export class FlagRow {
  #session;
  #link = element("a", {});
  #note = element("code", {});
  #share = field("", { placeholder: "", inputMode: "decimal" });
  #rollout = element("span", { className: "muted" }, this.#share, " % of users");
  #toggle = element("input", { type: "checkbox", role: "switch" });
  #status;
  /** @type {Flag} */
  #flag = { type: "", key: "", value: undefined };
  /** The percentage that is stored, or was submitted last. */
  #percent = 0;
  #pending = 0;

  constructor(/** @type {import("./session.js").Session} */ session, /** @type {string} */ key) {
    const name = key.slice(PREFIX.length);
    const parts = [this.#link, this.#note, this.#rollout, this.#toggle];
    const { node, status } = new Control(
      "flag-row",
      parts,
      () => this.isEdited && this.#save(parsePercent(this.#share.value)),
    );
    this.#session = session;
    this.#status = status;
    this.node = element("li", {}, node);
    this.#link.append(element("bdi", { title: name }, name));
    this.#toggle.ariaLabel = `Switch ${name}`;
    this.#share.ariaLabel = `Rollout of ${name}, in percent`;
    this.#toggle.disabled = this.#share.disabled = session.rights.typesOfKey("write", key).length === 0;
    this.#toggle.onchange = () => this.#save(this.#toggle.checked ? 100 : 0);
    this.#share.oninput = () => status.hint(this.isEdited ? "Enter saves, and Escape cancels." : "");
    node.onreset = (event) => {
      event.preventDefault();
      this.#display(this.#percent);
    };
    this.#display(0);
  }

  get isEdited() {
    return this.#share.value !== String(this.#percent);
  }

  show(/** @type {Flag} */ flag) {
    this.#flag = flag;
    const problem = problemOf(flag.value);
    const percent = problem ? undefined : percentOf(flag.value);
    this.#link.href = linkTo({ type: flag.type, key: flag.key });
    this.#toggle.hidden = percent === undefined;
    this.#rollout.hidden = this.#toggle.hidden || flag.type !== "lwwregister";
    this.#note.className = problem && "invalid";
    const description = this.#toggle.hidden ? stringify(flag.value) : describeOverrides(flag.value.overrides);
    setText(this.#note, problem ? `invalid: ${problem}` : description);
    if (this.#pending === 0 && !this.isEdited) this.#display(percent ?? 0);
  }

  #display(/** @type {number} */ percent) {
    this.#percent = percent;
    this.#toggle.checked = percent > 0;
    if (this.isEdited) this.#share.value = String(percent);
  }

  async #save(/** @type {number} */ percent) {
    const flag = this.#flag;
    this.#display(percent);
    this.#pending++;
    const label = `${flag.key}: turn on for ${percent} % of users`;
    const outcome = await this.#session.changes.submit(this.#status, label, () => this.#write(flag, percent));
    if (--this.#pending === 0 && outcome !== "saved") this.show(this.#flag);
  }

  /** Reads the flag again, so that overrides which were added since the last poll are kept. */
  async #write(/** @type {Flag} */ { type, key }, /** @type {number} */ percent) {
    const { changes } = this.#session;
    const handle = this.#session.handle(type, key);
    const { exists, value } = await handle.read(changes.readOptions);
    if (!exists || percentOf(value) === undefined) throw new Notice("Not saved: someone else has changed this flag.");
    if (type === "lwwregister") await handle.set(withPercent(value, percent), changes.options);
    else await (percent > 0 ? handle.enable(changes.options) : handle.disable(changes.options));
  }
}

/** Returns why the providers reject a stored flag, or an empty string. */
function problemOf(/** @type {any} */ stored) {
  try {
    // Providers read ordinary numbers, not exact ones.
    void new FlagRules(JSON.parse(stringify(stored)));
    return "";
  } catch (error) {
    return error.message;
  }
}

function describeOverrides(/** @type {object | undefined} */ overrides) {
  const { length } = Object.keys(overrides ?? {});
  return length > 0 ? `${length} override${length === 1 ? "" : "s"}` : "";
}
