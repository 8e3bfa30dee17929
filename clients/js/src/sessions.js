// Login sessions for any framework. They are documented in sessions.d.ts.

import { ttlSeconds } from "./base/bounds.js";
import { READ } from "./calls/claims.js";
import { StoredSessions } from "./logins/stored-sessions.js";

const ID_BYTES = 24;
const ID = /^[0-9a-f]{48}$/;

/** @typedef {string | null | undefined} Cookie */

export class Sessions {
  #stored;
  #expiresIn;

  /**
   * @param {import("../index.js").Dayfly} db
   * @param {import("../sessions.js").SessionOptions} options
   */
  constructor(db, options = {}) {
    this.#stored = new StoredSessions(db, options);
    this.#expiresIn = ttlSeconds(this.#stored.ttlMs);
  }

  async create(/** @type {object} */ data) {
    const id = crypto.getRandomValues(new Uint8Array(ID_BYTES)).toHex();
    // No other call can know the id yet.
    await this.#stored.save(id, { text: toText(data), expiresIn: this.#expiresIn, isFirst: true, isLogin: true });
    return id;
  }

  async get(/** @type {Cookie} */ id) {
    const session = isId(id) && (await this.#stored.inOrder(id, READ, (turn) => this.#stored.load(id, turn)));
    return session ? JSON.parse(session.text) : null;
  }

  async set(/** @type {string} */ id, /** @type {object} */ data) {
    if (!isId(id)) throw new TypeError("set needs the id of a session, as create returns it");
    const save = { text: toText(data), expiresIn: this.#expiresIn };
    await this.#stored.inOrder(id, undefined, (turn) => this.#stored.save(id, save, turn));
  }

  async touch(/** @type {Cookie} */ id) {
    if (isId(id)) await this.#stored.touch(id, this.#expiresIn);
  }

  async destroy(/** @type {Cookie} */ id) {
    if (isId(id)) await this.#stored.destroy(id);
  }
}

/** @returns {id is string} */
function isId(/** @type {Cookie} */ id) {
  return typeof id === "string" && ID.test(id);
}

function toText(/** @type {object} */ data) {
  if (typeof data !== "object" || data === null) throw new TypeError("the data of a session must be an object");
  return JSON.stringify(data);
}
