// Stores for express-session and express-rate-limit. They are documented in express.d.ts.

import { keyFor, TTL_MAX_MS, ttlSeconds } from "./bounds.js";
import { checkOptions, checkStore } from "./error.js";
import { checkFresh } from "./fresh.js";
import { HoldingWindow, ignoreBusy } from "./held-hits.js";
import { sleep, timing } from "./time.js";
import { ACCEPT_INCOMPLETE, bestEffort, confirmed, urgent, WITH_DEADLINES } from "./urgent.js";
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
/** express-session derives `originalMaxAge` from two clock readings, so it drifts slightly. */
const MAX_AGE_DRIFT_MS = 1000;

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
    /** The id that a read could not find in an outage, while the callback of that read runs. */
    #undecided;
    #generate;

    get = (id, callback) => {
      if (!callback) return sessions.get(id).then((session) => session ?? null);
      return report(sessions.get(id), (error, session) => {
        this.#undecided = !error && session === undefined ? id : undefined;
        try {
          callback(error, error ? session : (session ?? null));
        } finally {
          this.#undecided = undefined;
        }
      });
    };
    set = (id, session, callback) => report(sessions.set(id, session), callback);
    touch = (id, session, callback) => report(sessions.touch(id, session), callback);
    destroy = (id, callback) => report(sessions.destroy(id), callback);
    all = (callback) => report(sessions.all(), callback);
    length = (callback) => report(sessions.length(), callback);
    clear = (callback) => report(sessions.clear(), callback);

    /** express-session assigns this, and calls it for a request whose session was not found. */
    set generate(generate) {
      this.#generate = generate;
    }

    get generate() {
      return (request) => {
        const id = request.session ? undefined : this.#undecided;
        this.#generate(request);
        if (id !== undefined) sessions.keepCookie(request, id);
      };
    }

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
  #fresh;
  /** The options of reads, of renewals, and of all other writes. */
  #calls;
  /**
   * The session objects that were loaded or saved. Saving one is never a first save, even after
   * the record of its logout has expired.
   * @type {WeakMap<object, {id: string, maxAge: number}>}
   */
  #stored = new WeakMap();
  /** @type {WeakSet<object>} The sessions that stand in for one that another replica may have. */
  #provisional = new WeakSet();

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

  markStored(/** @type {string} */ id, /** @type {SessionData} */ session) {
    this.#stored.set(session, { id, maxAge: maxAgeOf(session) });
    return session;
  }

  /** Leaves the request's cookie at `id`, unless the application puts data into its new session. */
  keepCookie(/** @type {any} */ request, /** @type {string} */ id) {
    const { session } = request;
    const settle = (/** @type {string} */ value) =>
      Object.defineProperty(request, "sessionID", { value, writable: true });
    Object.defineProperty(request, "sessionID", { get: () => (isEmpty(session) ? id : session.id), set: settle });
    const destroy = (/** @type {Callback} */ callback) => {
      delete request.session;
      request.sessionStore.destroy(request.sessionID, callback);
      return session;
    };
    this.#provisional.add(Object.defineProperty(session, "destroy", { value: destroy }));
  }

  /** Returns null if there is no such session, and undefined if another replica may have it. */
  async get(/** @type {string} */ id) {
    const key = this.#prefix + id;
    const options = { ...this.#calls.read, fresh: this.#fresh, [WITH_DEADLINES]: true };
    for (const end = timing.now() + this.#waitMs; ; await sleep(POLL_MS)) {
      const isLast = timing.now() >= end;
      const handles = [this.#db.dwflag(key), this.#db.lwwregister(key)];
      /** @type {{values: unknown[], deadlines?: (number | undefined)[], isFresh?: boolean}} */
      const { values, deadlines, isFresh } = await this.#db.read(handles, options);
      const [isValid, text] = values;
      if (isValid && typeof text === "string") return this.markStored(id, parseSession(text, deadlines?.[1]));
      // Without a flag, the session may be new and still on its way from another replica.
      if (isValid !== undefined || isFresh) return null;
      if (isLast) return undefined;
      // During an outage, every fresh read would add its own delay.
      options.fresh = false;
    }
  }

  async set(/** @type {string} */ id, /** @type {SessionData} */ session) {
    const [key, text, expiresIn] = [this.#prefix + id, JSON.stringify(session), this.#seconds(session)];
    if (expiresIn <= 0) return this.destroy(id);
    if (this.#provisional.has(session) && isEmpty(session)) return;
    // Any local copy will do, because a logout that it lacks wins over this save.
    const local = { ...this.#calls.read, fresh: false, [ACCEPT_INCOMPLETE]: true };
    const flag = await this.#db.dwflag(key).read(local);
    if (flag.exists && !flag.value) return;
    const isFirst = !flag.exists && this.#stored.get(session)?.id !== id;
    await this.#db.batch(
      [
        { type: "lwwregister", key, set: text, expiresIn },
        isFirst ? { type: "dwflag", key, enable: true, expiresIn } : { type: "dwflag", key, expire: true, expiresIn },
      ],
      this.#calls.write,
    );
    this.markStored(id, session);
  }

  async touch(/** @type {string} */ id, /** @type {SessionData} */ session) {
    if (this.#provisional.has(session)) return;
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
    const data = /** @type {const} */ ({ type: "lwwregister", key, delete: true });
    try {
      await this.#db.batch(
        [data, { type: "dwflag", key, disable: true, expiresIn: LOGOUT_SECONDS }],
        this.#calls.write,
      );
    } catch (error) {
      if (error.code !== "store_full") throw error;
      // There is no room to record the logout, but a session without a flag is invalid too.
      await this.#db.batch([data, { type: "dwflag", key, delete: true }], this.#calls.write);
    }
  }

  async all() {
    const ids = await this.#validIds();
    const sessions = [];
    for await (const entry of this.#db.list({ prefix: this.#prefix, type: "lwwregister" })) {
      const { key, value, expires_at: expiresAt } = /** @type {typeof entry & {expires_at?: number}} */ (entry);
      const id = key.slice(this.#prefix.length);
      if (ids.has(id) && typeof value === "string")
        sessions.push([id, this.markStored(id, parseSession(value, expiresAt))]);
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
    return new HoldingWindow(db, new FixedWindow(db, keyFor(prefix, id), windowMs));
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
      await new HoldingWindow(db, new FixedWindow(db, keyFor(prefix, id), windowMs)).delete(write);
    },
    async resetAll() {
      for await (const { key } of db.list({ prefix, type: "pncounter" })) await db.pncounter(key).delete();
    },
  };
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

function isEmpty(/** @type {SessionData} */ session) {
  return Object.keys(session).every((name) => name === "cookie");
}
