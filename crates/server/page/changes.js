// Applies the user's changes one after another, and shows each as pending, saved or failed.
//
// A change appears beside its control. If that control has gone, or shows a later change, it
// appears in the list at the bottom of the window.

import { sleep } from "../client/base/time.js";
import { action } from "./control.js";
import { $, element, setText } from "./dom.js";
import { Notice, explain } from "./messages.js";

/**
 * @typedef {import("./control.js").Status} Status
 * @typedef {"saved" | "rejected" | "unknown"} Outcome
 */

/** How long the client retries each request of a change, with the same idempotency key. */
const DEADLINE_MS = 60_000;
const VANISH_MS = 1000;
const SAVED_SHOWN_MS = 4000;

/** @type {Set<Change>} */
const listed = new Set();

new MutationObserver(() => listed.forEach((change) => change.place())).observe(document.body, {
  childList: true,
  subtree: true,
});
addEventListener("beforeunload", (event) => {
  if ([...listed].some(({ isPending }) => isPending)) event.preventDefault();
});

export function dismissChanges() {
  for (const change of listed) if (!change.isPending) change.dismiss();
}

class Change {
  #status;
  #message = element("span", { className: "status" });
  #close = action("Dismiss", () => this.dismiss());
  #node;

  constructor(/** @type {Status} */ status, /** @type {string} */ label) {
    this.#status = status;
    this.#node = element("li", {}, element("bdi", {}, label), this.#message, this.#close);
    status.owner = this;
    listed.add(this);
    $("changes").append(this.#node);
    this.show("pending", "Saving…");
  }

  get isPending() {
    return this.#message.dataset.state === "pending";
  }

  get #isBesideControl() {
    return this.#status.owner === this && this.#status.node.isConnected;
  }

  show(/** @type {import("./control.js").State} */ state, /** @type {string} */ text) {
    this.#message.dataset.state = state;
    setText(this.#message, text);
    this.#close.hidden = this.isPending;
    if (this.#status.owner === this) this.#status.show(state, text, this);
    this.place();
    if (state === "saved") void this.#dismissLater();
    // A failure stays listed unless its control has shown it.
    else if (!this.isPending && this.#isBesideControl) this.dismiss();
  }

  /** A row may vanish as a result of its change, which then moves to the list. */
  async #dismissLater() {
    await sleep(VANISH_MS);
    if (!this.#node.hidden) await sleep(SAVED_SHOWN_MS);
    this.dismiss();
  }

  place() {
    const isReplaced = this.#message.dataset.state === "saved" && this.#status.owner !== this;
    this.#node.hidden = this.#isBesideControl || isReplaced;
  }

  dismiss() {
    listed.delete(this);
    this.#node.remove();
  }
}

export class ChangeQueue {
  /** The call options for the requests of a change. */
  options = {
    deadlineMs: DEADLINE_MS,
    onRetry: (/** @type {Error} */ error) => this.#running?.show("pending", `Saving… ${explain(error)}`),
  };
  /** The same for its reads, which must see the writes at other servers. */
  readOptions = { ...this.options, fresh: /** @type {const} */ ("best-effort") };
  /** @type {Promise<Outcome>} */
  #last = Promise.resolve("saved");
  /** @type {Change | undefined} */
  #running;
  #onFinish;

  constructor(/** @type {() => void} */ onFinish) {
    this.#onFinish = onFinish;
  }

  /**
   * Runs a change once the earlier ones have finished, so that it reads what they wrote.
   * @param {Status} status
   * @param {string} label Names the change and its key.
   * @param {() => Promise<string | void>} apply May return a message in place of "Saved."
   * @returns {Promise<Outcome>}
   */
  submit(status, label, apply) {
    const change = new Change(status, label);
    return (this.#last = this.#last.then(() => this.#run(change, apply)));
  }

  /** @type {(change: Change, apply: () => Promise<string | void>) => Promise<Outcome>} */
  async #run(change, apply) {
    this.#running = change;
    try {
      change.show("saved", (await apply()) ?? "Saved.");
      return "saved";
    } catch (error) {
      const isUnknown = error.outcome === "unknown";
      const summary = isUnknown ? "This may or may not have been saved, so check the value." : "Not saved.";
      if (error instanceof Notice) change.show("notice", error.message);
      else change.show("failed", `${error.summary ?? summary} ${explain(error)}`);
      return isUnknown ? "unknown" : "rejected";
    } finally {
      this.#running = undefined;
      this.#onFinish();
    }
  }
}
