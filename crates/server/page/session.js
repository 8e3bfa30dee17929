// Everything that belongs to one access token: its client, its rights and its copy of the panels.

import { Dayfly } from "../client/index.js";
import { ChangeQueue } from "./changes.js";
import { $ } from "./dom.js";
import { Poller } from "./poller.js";
import { Rights } from "./rights.js";

const READ_DEADLINE_MS = 10_000;

export class Session {
  #ending = new AbortController();
  signal = this.#ending.signal;
  changes = new ChangeQueue(() => this.refresh());
  /**
   * The number of refreshes so far. Each follows a change or a reconnection, so it outdates any
   * cache.
   */
  version = 0;
  #root = $("panels").content.firstElementChild.cloneNode(true);
  /** @type {Poller[]} */
  #pollers = [];

  constructor(/** @type {string} */ token, /** @type {import("./rights.js").Grant[]} */ grants) {
    this.token = token;
    this.rights = new Rights(grants);
    const options = { token: token || undefined, deadlineMs: READ_DEADLINE_MS, exactNumbers: true };
    /** @type {import("../../../clients/js/index.js").Dayfly} */
    this.db = /** @type {any} */ (new Dayfly(new URL(".", location.href), options));
    $("panels").after(this.#root);
  }

  /** Finds an element of this session, so that a late response cannot appear in a later one. */
  $ = (/** @type {string} */ id) => this.#root.querySelector(`#${id}`);

  /** @type {(type: string, key: string) => any} */
  handle(type, key) {
    return Reflect.get(this.db, type)(key);
  }

  /** Creates a poller that lasts as long as the session. */
  poller(/** @type {import("./poller.js").Job} */ job) {
    const poller = new Poller(job, this.signal);
    this.#pollers.push(poller);
    return poller;
  }

  refresh() {
    this.version++;
    for (const poller of this.#pollers) poller.refresh();
  }

  end() {
    this.#ending.abort();
    this.#root.remove();
  }
}
