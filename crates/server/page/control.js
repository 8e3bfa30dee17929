// The parts that all controls share: a form, and beside it the status of its latest change.

import { element, setText } from "./dom.js";
import { Notice, explain } from "./messages.js";

/** @typedef {"" | "hint" | "pending" | "saved" | "notice" | "failed"} State */

export class Status {
  node = element("p", { className: "status", role: "status" });
  /** @type {object | undefined} The change that is shown, if any. */
  owner;

  /** @type {(state: State, text: string, owner?: object) => void} */
  show(state, text, owner) {
    this.owner = owner;
    this.node.dataset.state = state;
    setText(this.node, text);
    if (text && this.node.parentNode?.contains(document.activeElement)) this.node.scrollIntoView({ block: "nearest" });
  }

  /** Replaces the message, unless it is that of a pending change. */
  hint(text = "") {
    if (this.node.dataset.state !== "pending") this.show(text && "hint", text);
  }

  reject(/** @type {Error} */ error) {
    this.show(error instanceof Notice ? "notice" : "failed", explain(error));
  }
}

export class Control {
  status = new Status();

  /**
   * @param {string} className
   * @param {(Node | string)[]} children
   * @param {(status: Status, action: string) => unknown} submit Gets the button's value. It may throw if the input is invalid.
   */
  constructor(className, children, submit) {
    const properties = { className: `control ${className}`, autocomplete: "off", autocapitalize: "off" };
    this.node = element("form", { ...properties, noValidate: true }, ...children, this.status.node);
    for (const event of ["input", "reset"]) this.node.addEventListener(event, () => this.status.hint(), true);
    this.node.onsubmit = async (event) => {
      event.preventDefault();
      try {
        await submit(this.status, event.submitter?.getAttribute("value") ?? "");
      } catch (error) {
        this.status.reject(error);
      }
    };
  }
}

/** Creates a text field whose placeholder is its label, unless `properties` has another. */
export function field(/** @type {string} */ label, /** @type {object} */ properties = {}) {
  return element("input", { ariaLabel: label, placeholder: label, spellcheck: false, ...properties });
}

/** Creates a submit button. Enter in a field acts as the first of its form. */
export function button(/** @type {string} */ text, /** @type {object} */ properties = {}) {
  return element("button", { value: text, ...properties }, text);
}

/** Creates a button that does not submit its form. */
export function action(/** @type {string} */ text, /** @type {() => unknown} */ onclick, properties = {}) {
  return button(text, { type: "button", onclick, ...properties });
}

/**
 * Empties the fields while their change is pending, so that pressing Enter again repeats nothing.
 * Refills them if the change is not applied, unless the user has typed again.
 * @type {(fields: HTMLInputElement[], change: Promise<import("./changes.js").Outcome>) => Promise<void>}
 */
export async function consume(fields, change) {
  const texts = fields.map(({ value }) => value);
  for (const input of fields) input.value = "";
  if ((await change) !== "rejected" || fields.some(({ value }) => value)) return;
  for (const [at, input] of fields.entries()) input.value = texts[at];
}
