// Stores for express-session and express-rate-limit. They are documented in express.d.ts.

import { checkOptions } from "./error.js";
import { HoldingWindow, ignoreBusy } from "./held-hits.js";
import { sleep } from "./time.js";
import { bestEffort, urgent } from "./urgent.js";
import { FixedWindow, total } from "./windows.js";

/**
 * @typedef {import("../index.js").Dayfly} Dayfly
 * @typedef {{cookie?: {originalMaxAge?: unknown, expires?: Date | string | null}}} SessionData
 * @typedef {(error: unknown, result?: any) => void} Callback
 */

const DAY_MS = 86_400_000;
/** How long a logout is recorded: the default retention, for which a replica may lag. */
const LOGOUT_SECONDS = 7200;
const POLL_MS = 25;

/**
 * @param {{Store: any}} expressSession
 * @param {Dayfly} db
 * @param {import("../express.js").SessionStoreOptions} options
 */
export function sessionStore(expressSession, db, options = {}) {
  if (typeof expressSession?.Store !== "function") {
    throw new TypeError("the first argument must be the express-session module, as in sessionStore(session, db)");
  }
  const sessions = new StoredSessions(db, options);
  class DayflySessionStore extends expressSession.Store {
    get = (id, callback) => report(sessions.get(id), callback);
    set = (id, session, callback) => report(sessions.set(id, session), callback);
    touch = (id, session, callback) => report(sessions.touch(id, session), callback);
    destroy = (id, callback) => report(sessions.destroy(id), callback);
    all = (callback) => report(sessions.all(), callback);
    length = (callback) => report(sessions.length(), callback);
    clear = (callback) => report(sessions.clear(), callback);

    createSession(request, data) {
      return sessions.markStored(request.sessionID, super.createSession(request, data));
    }
  }
  return new DayflySessionStore();
}

/**
 * A session is two keys of the same name: a register with its JSON text, and a disable-wins flag
 * that says whether it is valid. Deleting the register cannot end a session, because a concurrent
 * or later save would write it again. The flag can, because only the first save enables it.
 */
class StoredSessions {
  #db;
  #prefix;
  #ttlMs;
  #waitMs;
  /** The options of reads, of logins and logouts, and of other writes. */
  #calls;
  /**
   * The ids of session objects that were loaded or saved. Saving one is never a first save, even
   * after the record of its logout has expired.
   * @type {WeakMap<object, string>}
   */
  #stored = new WeakMap();

  constructor(/** @type {Dayfly} */ db, /** @type {import("../express.js").SessionStoreOptions} */ options) {
    const { waitMs = 250, ...others } = options;
    // `checkOptions` rejects a duration of 0.
    checkOptions(others, ["prefix", "ttlMs", "waitMs", "deadlineMs", "outage"]);
    if (!Number.isFinite(waitMs) || waitMs < 0) throw new TypeError("waitMs must be a finite number, at least 0");
    const { prefix = "session/", ttlMs = DAY_MS, deadlineMs, outage = "accept" } = others;
    if (outage !== "accept" && outage !== "fail") throw new TypeError('outage must be "accept" or "fail"');
    if (ttlMs === Infinity) throw new TypeError("ttlMs must be finite");
    checkStore(db, prefix);
    this.#db = db;
    this.#prefix = prefix;
    this.#ttlMs = ttlMs;
    this.#waitMs = waitMs;
    const [read, write] = [urgent({ deadlineMs }), bestEffort({ deadlineMs })];
    this.#calls = { read, write, login: outage === "accept" ? write : read };
  }

  markStored(/** @type {string} */ id, /** @type {object} */ session) {
    this.#stored.set(session, id);
    return session;
  }

  async get(/** @type {string} */ id) {
    const key = this.#prefix + id;
    for (const end = performance.now() + this.#waitMs; ; await sleep(POLL_MS)) {
      const isLast = performance.now() >= end;
      const handles = [this.#db.dwflag(key), this.#db.lwwregister(key)];
      const [isValid, text] = (await this.#db.read(handles, this.#calls.read)).values;
      if (isValid && typeof text === "string") return this.markStored(id, JSON.parse(text));
      // Without a flag, the session may be new and still on its way from another replica.
      if (isValid !== undefined || isLast) return null;
    }
  }

  async set(/** @type {string} */ id, /** @type {SessionData} */ session) {
    const [key, text, expiresIn] = [this.#prefix + id, JSON.stringify(session), this.#seconds(session)];
    if (expiresIn <= 0) return this.destroy(id);
    const flag = await this.#db.dwflag(key).read(this.#calls.read);
    if (flag.exists && !flag.value) return;
    const isFirst = !flag.exists && this.#stored.get(session) !== id;
    await this.#db.batch(
      [
        { type: "lwwregister", key, set: text, expiresIn },
        isFirst ? { type: "dwflag", key, enable: true, expiresIn } : { type: "dwflag", key, expire: true, expiresIn },
      ],
      isFirst ? this.#calls.login : this.#calls.write,
    );
    this.markStored(id, session);
  }

  async touch(/** @type {string} */ id, /** @type {SessionData} */ session) {
    const [key, expiresIn] = [this.#prefix + id, this.#seconds(session)];
    if (expiresIn <= 0) return this.destroy(id);
    const renewal = /** @type {const} */ ([
      { type: "lwwregister", key, expire: true, expiresIn },
      { type: "dwflag", key, expire: true, expiresIn },
    ]);
    // If the replica has no room for more unconfirmed writes, a later request renews the session.
    await this.#db.batch([...renewal], this.#calls.write).catch(ignoreBusy);
  }

  async destroy(/** @type {string} */ id) {
    const key = this.#prefix + id;
    const data = /** @type {const} */ ({ type: "lwwregister", key, delete: true });
    try {
      await this.#db.batch(
        [data, { type: "dwflag", key, disable: true, expiresIn: LOGOUT_SECONDS }],
        this.#calls.login,
      );
    } catch (error) {
      if (error.code !== "store_full") throw error;
      // There is no room to record the logout, but a session without a flag is invalid too.
      await this.#db.batch([data, { type: "dwflag", key, delete: true }], this.#calls.login);
    }
  }

  async all() {
    const ids = await this.#validIds();
    const sessions = [];
    for await (const { key, value } of this.#db.list({ prefix: this.#prefix, type: "lwwregister" })) {
      const id = key.slice(this.#prefix.length);
      if (ids.has(id) && typeof value === "string") sessions.push([id, this.markStored(id, JSON.parse(value))]);
    }
    return Object.fromEntries(sessions);
  }

  async length() {
    return (await this.#validIds()).size;
  }

  async clear() {
    for (const id of await this.#validIds()) await this.destroy(id);
  }

  /** @returns {Promise<Set<string>>} */
  async #validIds() {
    const ids = new Set();
    for await (const { key, value } of this.#db.list({ prefix: this.#prefix, type: "dwflag", limit: 1000 })) {
      if (value) ids.add(key.slice(this.#prefix.length));
    }
    return ids;
  }

  /** Prefers `originalMaxAge`, because `touch` leaves an outdated `expires` in the stored text. */
  #seconds(/** @type {SessionData} */ { cookie }) {
    if (typeof cookie?.originalMaxAge === "number") return cookie.originalMaxAge / 1000;
    return (cookie?.expires ? new Date(cookie.expires).getTime() - Date.now() : this.#ttlMs) / 1000;
  }
}

/**
 * @param {Dayfly} db
 * @param {import("../express.js").RateLimitStoreOptions} options
 * @returns {import("../express.js").RateLimitStore}
 */
export function rateLimitStore(db, options = {}) {
  checkOptions(options, ["prefix", "deadlineMs"]);
  const { prefix = "rate-limit/", deadlineMs } = options;
  const [read, write] = [urgent({ deadlineMs }), bestEffort({ deadlineMs })];
  checkStore(db, prefix);
  let windowMs = 0;
  const windowOf = (/** @type {string} */ id) => {
    if (!(windowMs > 0)) throw new TypeError("pass the store to rateLimit() first, with a windowMs above 0");
    return new HoldingWindow(db, new FixedWindow(db, prefix + id, windowMs));
  };
  const toHits = (slots) => ({ totalHits: total(slots), resetTime: new Date(slots.at(-1).endsAt) });
  return {
    prefix,
    localKeys: false,
    init(settings) {
      windowMs = settings.windowMs;
    },
    async get(id) {
      const slots = await windowOf(id).read(read);
      return slots.length > 0 ? toHits(slots) : undefined;
    },
    async increment(id) {
      return toHits((await windowOf(id).add(1, write)).slots);
    },
    async decrement(id) {
      const [slot] = await windowOf(id).read(read);
      if (slot) await windowOf(id).refund(1, slot.endsAt, write);
    },
    async resetKey(id) {
      await new HoldingWindow(db, new FixedWindow(db, prefix + id, windowMs)).delete(write);
    },
    async resetAll() {
      for await (const { key } of db.list({ prefix, type: "pncounter" })) await db.pncounter(key).delete();
    },
  };
}

function checkStore(/** @type {Dayfly} */ db, /** @type {string} */ prefix) {
  if (typeof db?.batch !== "function") throw new TypeError("a store needs a client, as from new Dayfly(url)");
  // With an empty prefix, clearing the store would delete other data.
  if (typeof prefix !== "string" || prefix === "") throw new TypeError("prefix must be a non-empty string");
}

/** Passes the outcome to the callback. Without one, returns the promise. */
function report(/** @type {Promise<unknown>} */ promise, /** @type {Callback | undefined} */ callback) {
  // Handle the rejection either way: `req.session.destroy()` passes no callback and awaits nothing.
  promise.then(
    (result) => callback?.(null, result),
    (error) => callback?.(error),
  );
  return callback ? undefined : promise;
}
