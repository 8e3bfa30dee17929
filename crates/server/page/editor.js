// Opens a key by its name or a link. This never writes.

import { stringify } from "../client/index.js";
import { element, setText } from "./dom.js";
import { TYPES } from "./items.js";
import { KeyPanel } from "./key-panel.js";
import { linkTo, onLink } from "./links.js";
import { StoredKey } from "./stored-key.js";

const TYPING_MS = 200;

export class Editor {
  /** @type {() => void} */
  onOpen = () => {};
  #session;
  #poller;
  /** Kept outside the form, because an input element strips line breaks from a key. */
  #current;
  /** @type {KeyPanel | undefined} */
  #panel;
  #typing = 0;
  /** Whether the type may change to one with which the name exists. */
  #mayGuessType = false;
  /** Whether the user has picked the type since typing the name. */
  #isTypeChosen = false;

  constructor(/** @type {import("./session.js").Session} */ session) {
    const { $, rights } = (this.#session = session);
    this.#current = { type: rights.readableTypes[0], key: "" };
    this.#poller = session.poller({ load: (signal) => this.#load(signal), error: $("editor-error") });
    $("editor").hidden = rights.readableTypes.length === 0;
    $("type").append(...rights.readableTypes.map((type) => new Option(type)));
    $("new").hidden = !rights.mayWrite;
    $("new").onclick = () => this.#open({ key: "" });
    $("key").oninput = () => this.#select({ ...this.#current, key: $("key").value }, TYPING_MS);
    $("type").onchange = () => {
      this.#select({ ...this.#current, type: $("type").value });
      this.#isTypeChosen = true;
    };
    $("open").onsubmit = (/** @type {Event} */ event) => {
      event.preventDefault();
      this.#mayGuessType = !this.#isTypeChosen;
      this.#poller.refresh();
    };
  }

  start() {
    const { $, rights, signal } = this.#session;
    this.#select(this.#current);
    if (rights.prefixes.length === 0 && rights.keys.length > 0) this.#open({ key: rights.keys[0] });
    onLink(signal, ({ type, key }, isInitial) => {
      // The link may be left over from another token.
      if (!key || (isInitial && rights.typesOfKey("read", key).length === 0)) return;
      if (type === undefined || rights.readableTypes.includes(type)) return this.#open({ type, key });
      this.#open({ key: "" });
      setText($("editor-note"), `The link to ${stringify(key)} does not name a type that you can read.`);
    });
  }

  isOpen(/** @type {{type: string, key: string}} */ { type, key }) {
    return type === this.#current.type && key === this.#current.key;
  }

  #open(/** @type {{type?: string, key: string}} */ { type, key }) {
    const { $ } = this.#session;
    $("key").value = key;
    this.#select({ type: type ?? this.#current.type, key });
    this.#mayGuessType = type === undefined;
    $(key ? "editor-title" : "key").focus();
  }

  /** Replaces the panel at once, so that it never shows another key than the form does. */
  #select(/** @type {{type: string, key: string}} */ { type, key }, delayMs = 0) {
    const { $, rights } = this.#session;
    this.#current = { type, key };
    this.#mayGuessType = this.#isTypeChosen = false;
    $("type").value = type;
    const mayRead = key && rights.typesOfKey("read", key).includes(type);
    this.#panel?.node.remove();
    this.#panel = mayRead
      ? new KeyPanel(new StoredKey(this.#session, type, key), () => this.#poller.refresh())
      : undefined;
    $("editor").append(this.#panel?.node ?? "");
    const note = key ? `Your token does not cover this ${type}.` : "Choose a key, or type the name of a new one.";
    setText($("editor-note"), mayRead ? "Loading…" : note);
    setText($("other-types"), "");
    clearTimeout(this.#typing);
    this.#typing = setTimeout(() => {
      history.replaceState(null, "", key ? linkTo(this.#current) : "#");
      this.#poller.refresh();
      this.onOpen();
    }, delayMs);
  }

  async #load(/** @type {AbortSignal} */ signal) {
    const [{ $, rights }, current, panel] = [this.#session, this.#current, this.#panel];
    if (!current.key) return;
    const types = await this.#existingTypes(current.key, signal);
    if (current !== this.#current) return;
    const likely = types.length > 0 ? types : rights.typesOfKey("read", current.key);
    if (this.#mayGuessType && likely.length > 0 && !likely.includes(current.type)) {
      return this.#select({ ...current, type: likely[0] });
    }
    this.#mayGuessType = false;
    this.#showOtherTypes(types.filter((type) => type !== current.type));
    await panel?.follow(signal, () => {
      if (panel === this.#panel) for (const id of ["editor-note", "editor-error"]) setText($(id), "");
    });
  }

  /** @type {(key: string, signal: AbortSignal) => Promise<string[]>} */
  async #existingTypes(key, signal) {
    const { db, rights } = this.#session;
    if (rights.coversAll("read", key)) {
      // A listing is sorted by name, so its first page holds every type of the prefix itself.
      const { keys } = await db.keyPage({ prefix: key, limit: TYPES.length }, { signal });
      return keys.filter((it) => it.key === key).map(({ type }) => type);
    }
    const types = rights.typesOfKey("read", key);
    const exists = await Promise.all(types.map((type) => new StoredKey(this.#session, type, key).exists({ signal })));
    return types.filter((_, at) => exists[at]);
  }

  #showOtherTypes(/** @type {string[]} */ types) {
    const { type, key } = this.#current;
    const links = types.flatMap((other) => [" and ", element("a", { href: linkTo({ type: other, key }) }, other)]);
    const consequence = `. Each type is a separate key, so a change here affects only the ${type}.`;
    const text = types.length > 0 ? ["This name also exists as ", ...links.slice(1), consequence] : [];
    this.#session.$("other-types").replaceChildren(...text);
  }
}
