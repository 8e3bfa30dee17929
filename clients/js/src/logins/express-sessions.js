// Maps the session objects of express-session, with their cookies, to stored sessions.

import { TTL_MAX_MS, ttlSeconds } from "../base/bounds.js";
import { ignoring } from "../base/error.js";
import { timing } from "../base/time.js";
import { READ } from "../calls/claims.js";
import { RENEWAL_GAP_MS } from "./recent-renewals.js";
import { StoredSessions } from "./stored-sessions.js";

/**
 * @typedef {{cookie?: {originalMaxAge?: unknown, expires?: Date | string | null}}} SessionData
 * @typedef {import("../calls/claims.js").Turn} Turn
 *
 * @typedef {object} Snapshot What a session object held when it was generated, loaded or saved.
 * @property {string} id
 * @property {string} items The JSON text of everything but the cookie.
 * @property {string} cookie The JSON text of the cookie's attributes, without its lifetime.
 * @property {number} maxAge
 * @property {boolean} [isUnsaved] Whether the session has only been generated.
 * @property {boolean} [isLogin] Whether this object has held no items, so that saving some is a login.
 * @property {number} [savedAt]
 */

const NO_ITEMS = "{}";
/** express-session derives `originalMaxAge` from two clock readings, so it drifts slightly. */
const MAX_AGE_DRIFT_MS = 1000;

export class ExpressSessions {
  #stored;
  /** @type {WeakMap<object, Snapshot>} */
  #snapshots = new WeakMap();
  /** @type {WeakMap<object, string>} The items that a session object failed to save. */
  #rejected = new WeakMap();
  /** @type {WeakSet<object>} The session objects whose snapshot a queued save may still replace. */
  #saved = new WeakSet();
  /** @type {WeakMap<object, Error>} The empty session objects that stand in for one that could not be loaded. */
  #unavailable = new WeakMap();

  /**
   * @param {import("../../index.js").Dayfly} db
   * @param {import("../../express.js").SessionStoreOptions} options
   */
  constructor(db, options) {
    this.#stored = new StoredSessions(db, options);
  }

  /**
   * Records the state of a session object.
   * @template {SessionData} Session
   * @param {string} id
   * @param {Session} session
   * @param {Partial<Snapshot>} details
   */
  track(id, session, details = {}) {
    const snapshot = snapshotOf(id, session);
    this.#snapshots.set(session, { ...snapshot, isLogin: snapshot.items === NO_ITEMS, ...details });
    return session;
  }

  isChanged(/** @type {SessionData} */ session) {
    const snapshot = this.#snapshots.get(session);
    return snapshot !== undefined && snapshot.items !== itemsOf(session);
  }

  reject(/** @type {SessionData} */ session) {
    this.#rejected.set(session, itemsOf(session));
  }

  isRejected(/** @type {SessionData} */ session) {
    return this.#rejected.has(session) && this.#rejected.get(session) === itemsOf(session);
  }

  markUnavailable(/** @type {SessionData} */ session, /** @type {Error} */ error) {
    this.#unavailable.set(session, error);
  }

  get(/** @type {string} */ id) {
    return this.#stored.inOrder(id, READ, (turn) => this.#load(id, turn));
  }

  async #load(/** @type {string} */ id, /** @type {Turn} */ turn) {
    const stored = await this.#stored.load(id, turn);
    return stored && this.track(id, parseSession(stored));
  }

  async set(/** @type {string} */ id, /** @type {SessionData} */ session) {
    if (this.#unavailable.has(session)) throw this.#unavailable.get(session);
    const [text, expiresIn, current] = [JSON.stringify(session), this.#seconds(session), snapshotOf(id, session)];
    if (expiresIn <= 0) return this.destroy(id);
    const earlier = this.#saved.has(session) ? undefined : this.#snapshotFor(id, session);
    try {
      if (isUnchanged(earlier, current)) await this.touch(id, session);
      else {
        this.#saved.add(session);
        // With a final snapshot, the save needs no earlier call's result, and no read.
        const save = (/** @type {Turn} */ turn) => this.#save(session, current, { text, expiresIn }, turn);
        await this.#stored.inOrder(id, undefined, save, earlier !== undefined);
      }
      this.#rejected.delete(session);
    } catch (error) {
      this.#rejected.set(session, current.items);
      throw error;
    }
  }

  /**
   * @param {SessionData} session
   * @param {Snapshot} current
   * @param {{text: string, expiresIn: number}} content
   * @param {Turn} turn
   */
  async #save(session, current, { text, expiresIn }, turn) {
    const { id } = current;
    const earlier = this.#snapshotFor(id, session);
    // With `resave`, unchanged items must not replace a newer change that this replica lacks.
    if (earlier && isUnchanged(earlier, current)) {
      if (hasNewCookie(earlier, current)) await this.#saveCookie(id, session, turn);
      else if (needsRenewal(earlier)) await this.#stored.renew(id, expiresIn, turn);
      return;
    }
    // Any local copy will do, because a logout that it lacks wins over this save.
    const isValid = earlier ? undefined : await this.#stored.localValidity(id);
    if (isValid === false) return;
    const isFirst = earlier ? earlier.isUnsaved : !isValid;
    const isLogin = earlier?.isLogin ?? isFirst;
    // Nothing is lost with an empty session, so `saveUninitialized` fails no page in an outage.
    await this.#stored.save(id, { text, expiresIn, isFirst, isLogin: isLogin && current.items !== NO_ITEMS }, turn);
    this.#snapshots.set(session, { ...current, isLogin, savedAt: timing.now() });
  }

  async touch(/** @type {string} */ id, /** @type {SessionData} */ session) {
    if (this.#unavailable.has(session)) return;
    const [earlier, expiresIn] = [this.#snapshotFor(id, session), this.#seconds(session)];
    if (expiresIn <= 0) return this.destroy(id);
    if (earlier && hasNewCookie(earlier, snapshotOf(id, session))) {
      return this.#stored.inOrder(id, undefined, (turn) => this.#saveCookie(id, session, turn), false);
    }
    if (needsRenewal(earlier)) await this.#stored.touch(id, expiresIn);
  }

  /** Later renewals need the new cookie. This loads the items again, since they may have changed. */
  async #saveCookie(/** @type {string} */ id, /** @type {SessionData} */ session, /** @type {Turn} */ turn) {
    const latest = await this.#load(id, turn);
    const text = JSON.stringify({ ...latest, cookie: session.cookie });
    if (latest) await this.#stored.save(id, { text, expiresIn: this.#seconds(session) }).catch(ignoring("busy"));
  }

  destroy(/** @type {string} */ id, isLogin = false) {
    return this.#stored.destroy(id, isLogin);
  }

  async all() {
    const entries = Array.from(await this.#stored.all(), ([id, stored]) => [id, this.track(id, parseSession(stored))]);
    return Object.fromEntries(entries);
  }

  async length() {
    return (await this.#stored.validIds()).size;
  }

  async clear() {
    for (const id of await this.#stored.validIds()) await this.destroy(id);
  }

  #snapshotFor(/** @type {string} */ id, /** @type {SessionData} */ session) {
    const snapshot = this.#snapshots.get(session);
    return snapshot?.id === id ? snapshot : undefined;
  }

  /** Prefers `originalMaxAge`, because a renewal leaves an outdated `expires` in the stored text. */
  #seconds(/** @type {SessionData} */ { cookie }) {
    if (typeof cookie?.originalMaxAge === "number") return ttlSeconds(cookie.originalMaxAge);
    return ttlSeconds(cookie?.expires ? new Date(cookie.expires).getTime() - Date.now() : this.#stored.ttlMs);
  }
}

/** @returns {Snapshot} */
function snapshotOf(/** @type {string} */ id, /** @type {SessionData} */ session) {
  const maxAge = maxAgeOf(session);
  const isLifetime = (/** @type {string} */ name) => name === "originalMaxAge" || (name === "expires" && maxAge > 0);
  const cookie = JSON.stringify(session.cookie ?? {}, (name, value) => (isLifetime(name) ? undefined : value));
  return { id, items: itemsOf(session), cookie, maxAge };
}

function itemsOf(/** @type {SessionData} */ session) {
  return JSON.stringify({ ...session, cookie: undefined });
}

function isUnchanged(/** @type {Snapshot | undefined} */ earlier, /** @type {Snapshot} */ current) {
  return earlier?.items === current.items && !earlier.isUnsaved;
}

function needsRenewal(/** @type {Snapshot | undefined} */ snapshot) {
  return timing.now() - (snapshot?.savedAt ?? -Infinity) > RENEWAL_GAP_MS;
}

function hasNewCookie(/** @type {Snapshot} */ earlier, /** @type {Snapshot} */ current) {
  return earlier.cookie !== current.cookie || Math.abs(earlier.maxAge - current.maxAge) > MAX_AGE_DRIFT_MS;
}

/** Takes the cookie's `expires` from the key's deadline, since a renewal changes only the latter. */
function parseSession(/** @type {import("./stored-sessions.js").StoredSession} */ { text, expiresAt }) {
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
