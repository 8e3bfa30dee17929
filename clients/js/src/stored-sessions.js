// The keys behind the store for express-session. Python's `_logins.py` has the same layout.

import { TTL_MAX_MS, ttlSeconds } from "./bounds.js";
import { checkOptions, checkStore } from "./error.js";
import { checkFresh } from "./fresh.js";
import { ignoreBusy } from "./held-hits.js";
import { sleep, timing } from "./time.js";
import { ACCEPT_INCOMPLETE, bestEffort, confirmed, urgent, WITH_DEADLINES } from "./urgent.js";

/**
 * @typedef {import("../index.js").Dayfly} Dayfly
 * @typedef {{cookie?: {originalMaxAge?: unknown, expires?: Date | string | null}}} SessionData
 * @typedef {{isValid?: boolean, isFresh?: boolean, session?: SessionData, drafts: SessionData[]}} Lookup
 */

const DAY_MS = 86_400_000;
/** How long a logout is recorded: the default retention, for which a replica may lag. */
const LOGOUT_SECONDS = 7200;
const POLL_MS = 25;
/** express-session derives `originalMaxAge` from two clock readings, so it drifts slightly. */
const MAX_AGE_DRIFT_MS = 1000;

/**
 * A session is two keys of the same name: a register with its JSON text, and a disable-wins flag
 * that says whether it is valid. Deleting the register cannot end a session, because a concurrent
 * or later save would write it again. The flag can, because only the first save enables it.
 *
 * In an outage, a replica may lack the session of a cookie. What a page stores there becomes a
 * *draft*, a multi-value register of that name. The first read that knows whether the session
 * exists merges the draft into it, so neither the cookie nor the data is lost.
 */
export class StoredSessions {
  #db;
  #prefix;
  #ttlMs;
  #waitMs;
  #fresh;
  /** The options of reads, of renewals, and of all other writes. */
  #calls;
  /**
   * The session objects that were loaded or saved. Saving one is never a first save, even after
   * the record of its logout has expired.
   * @type {WeakMap<object, {id: string, maxAge: number}>}
   */
  #stored = new WeakMap();
  /** @type {WeakMap<object, boolean>} The sessions that are saved as drafts, and whether one is stored. */
  #drafts = new WeakMap();

  constructor(/** @type {Dayfly} */ db, /** @type {import("../express.js").SessionStoreOptions} */ options) {
    const { waitMs = 250, ...others } = options;
    // `checkOptions` rejects a duration of 0.
    checkOptions(others, ["prefix", "ttlMs", "waitMs", "deadlineMs", "outage", "fresh"]);
    if (!Number.isFinite(waitMs) || waitMs < 0) throw new TypeError("waitMs must be a finite number, at least 0");
    const { prefix = "session/", ttlMs = DAY_MS, deadlineMs, outage = "accept", fresh = "best-effort" } = others;
    checkFresh(fresh);
    if (outage !== "accept" && outage !== "fail") throw new TypeError('outage must be "accept" or "fail"');
    if (ttlMs === Infinity) throw new TypeError("ttlMs must be finite");
    checkStore(db, prefix);
    this.#db = db;
    this.#prefix = prefix;
    this.#ttlMs = ttlMs;
    this.#waitMs = waitMs;
    this.#fresh = fresh;
    const call = { deadlineMs };
    this.#calls = { read: urgent(call), renewal: bestEffort(call), write: confirmed(outage, call) };
  }

  /** Notes that express-session has made the object `session` from `data`, a result of `get`. */
  adopt(/** @type {string} */ id, /** @type {SessionData} */ session, /** @type {SessionData} */ data) {
    return this.#drafts.has(data) ? this.markDraft(session, true) : this.#markStored(id, session);
  }

  markDraft(/** @type {SessionData} */ session, isStored = false) {
    this.#drafts.set(session, isStored);
    return session;
  }

  #markStored(/** @type {string} */ id, /** @type {SessionData} */ session) {
    this.#stored.set(session, { id, maxAge: maxAgeOf(session) });
    return session;
  }

  /** Returns null if there is no such session, and undefined if another replica may have it. */
  async get(/** @type {string} */ id) {
    const { isValid, isFresh, session, drafts } = await this.#find(id);
    if (isValid === false) return null;
    const isUndecided = isValid === undefined && !isFresh;
    if (drafts.length === 0) return session ? this.#markStored(id, session) : isUndecided ? undefined : null;
    const merged = Object.assign({}, session, ...drafts, session && { cookie: session.cookie });
    if (isUndecided) return this.markDraft(merged, true);
    if (this.#seconds(merged) <= 0) return null;
    await this.#write(id, merged, !isValid, [{ type: "mvregister", key: this.#prefix + id, delete: true }]);
    return merged;
  }

  async #find(/** @type {string} */ id) {
    const end = timing.now() + this.#waitMs;
    const isDecided = (/** @type {Lookup} */ found) => found.isValid !== undefined || found.isFresh;
    let found = await this.#read(id, this.#fresh);
    // Without a flag, the session may be new and still on its way from another replica.
    while (!isDecided(found) && timing.now() < end) {
      await sleep(POLL_MS);
      // During an outage, every fresh read would add its own delay.
      found = await this.#read(id, false);
    }
    return isDecided(found) || this.#fresh ? found : this.#read(id, "best-effort");
  }

  /** @returns {Promise<Lookup>} */
  async #read(/** @type {string} */ id, /** @type {boolean | "best-effort"} */ fresh) {
    const key = this.#prefix + id;
    const handles = [this.#db.dwflag(key), this.#db.lwwregister(key), this.#db.mvregister(key)];
    const options = { ...this.#calls.read, fresh, [WITH_DEADLINES]: true };
    /** @type {{values: any[], deadlines?: (number | undefined)[], isFresh?: boolean}} */
    const { values, deadlines, isFresh } = await this.#db.read(handles, options);
    const [isValid, text, drafts = []] = values;
    const session = isValid && typeof text === "string" ? parseSession(text, deadlines?.[1]) : undefined;
    return { isValid, isFresh, session, drafts: drafts.map((/** @type {string} */ draft) => JSON.parse(draft)) };
  }

  async set(/** @type {string} */ id, /** @type {SessionData} */ session) {
    if (this.#seconds(session) <= 0) return this.destroy(id);
    if (this.#drafts.has(session)) return this.#saveDraft(id, session);
    // Any local copy will do, because a logout that it lacks wins over this save.
    const local = { ...this.#calls.read, fresh: false, [ACCEPT_INCOMPLETE]: true };
    const flag = await this.#db.dwflag(this.#prefix + id).read(local);
    if (flag.exists && !flag.value) return;
    await this.#write(id, session, !flag.exists && this.#stored.get(session)?.id !== id);
  }

  /**
   * @param {string} id
   * @param {SessionData} session
   * @param {boolean} isFirst
   * @param {any[]} others More operations for the same batch.
   */
  async #write(id, session, isFirst, others = []) {
    const [key, expiresIn] = [this.#prefix + id, this.#seconds(session)];
    const data = { type: "lwwregister", key, set: JSON.stringify(session), expiresIn };
    const flag = { type: "dwflag", key, [isFirst ? "enable" : "expire"]: true, expiresIn };
    await this.#db.batch([data, flag, ...others], this.#calls.write);
    this.#markStored(id, session);
  }

  async #saveDraft(/** @type {string} */ id, /** @type {SessionData} */ session) {
    if (isEmpty(session) && !this.#drafts.get(session)) return;
    const [key, expiresIn] = [this.#prefix + id, Math.min(this.#seconds(session), LOGOUT_SECONDS)];
    const change = isEmpty(session) ? { delete: true } : { set: JSON.stringify(session), expiresIn };
    await this.#db.batch([/** @type {any} */ ({ type: "mvregister", key, ...change })], this.#calls.write);
    this.markDraft(session, !isEmpty(session));
  }

  async touch(/** @type {string} */ id, /** @type {SessionData} */ session) {
    if (this.#drafts.has(session)) return;
    const [key, expiresIn] = [this.#prefix + id, this.#seconds(session)];
    if (expiresIn <= 0) return this.destroy(id);
    const stored = this.#stored.get(session);
    if (stored && Math.abs(maxAgeOf(session) - stored.maxAge) > MAX_AGE_DRIFT_MS) {
      // express-session does not count a new `maxAge` as a change, but later renewals need it.
      const current = await this.get(id);
      if (current) await this.set(id, Object.assign(current, { cookie: session.cookie })).catch(ignoreBusy);
      return;
    }
    const renewal = /** @type {const} */ ([
      { type: "lwwregister", key, expire: true, expiresIn },
      { type: "dwflag", key, expire: true, expiresIn },
    ]);
    // If the replica has no room for more unconfirmed writes, a later request renews the session.
    await this.#db.batch([...renewal], this.#calls.renewal).catch(ignoreBusy);
  }

  async destroy(/** @type {string} */ id) {
    const key = this.#prefix + id;
    const data = /** @type {const} */ ([
      { type: "lwwregister", key, delete: true },
      { type: "mvregister", key, delete: true },
    ]);
    try {
      await this.#db.batch(
        [...data, { type: "dwflag", key, disable: true, expiresIn: LOGOUT_SECONDS }],
        this.#calls.write,
      );
    } catch (error) {
      if (error.code !== "store_full") throw error;
      // There is no room to record the logout, but a session without a flag is invalid too.
      await this.#db.batch([...data, { type: "dwflag", key, delete: true }], this.#calls.write);
    }
  }

  async all() {
    const ids = await this.#validIds();
    const sessions = [];
    for await (const entry of this.#db.list({ prefix: this.#prefix, type: "lwwregister" })) {
      const { key, value, expires_at: expiresAt } = /** @type {typeof entry & {expires_at?: number}} */ (entry);
      const id = key.slice(this.#prefix.length);
      if (ids.has(id) && typeof value === "string")
        sessions.push([id, this.#markStored(id, parseSession(value, expiresAt))]);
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
    const flags = this.#db.list({ prefix: this.#prefix, type: "dwflag", limit: 1000 }, { fresh: this.#fresh });
    for await (const { key, value } of flags) {
      if (value) ids.add(key.slice(this.#prefix.length));
    }
    return ids;
  }

  /** Prefers `originalMaxAge`, because `touch` leaves an outdated `expires` in the stored text. */
  #seconds(/** @type {SessionData} */ { cookie }) {
    if (typeof cookie?.originalMaxAge === "number") return ttlSeconds(cookie.originalMaxAge);
    return ttlSeconds(cookie?.expires ? new Date(cookie.expires).getTime() - Date.now() : this.#ttlMs);
  }
}

/** Takes the cookie's `expires` from the key's deadline, since `touch` renews only the latter. */
function parseSession(/** @type {string} */ text, /** @type {number | undefined} */ expiresAt) {
  const session = JSON.parse(text);
  const maxAge = maxAgeOf(session);
  if (expiresAt && maxAge > 0 && maxAge < TTL_MAX_MS && session.cookie.expires) {
    // The server's clock may be ahead.
    session.cookie.expires = new Date(Math.min(expiresAt, Date.now() + maxAge)).toISOString();
  }
  return session;
}

/** Returns 0 for a cookie that lasts until the browser closes. */
function maxAgeOf(/** @type {SessionData} */ { cookie }) {
  return Number(cookie?.originalMaxAge ?? 0);
}

function isEmpty(/** @type {SessionData} */ session) {
  return Object.keys(session).every((name) => name === "cookie");
}
