// Stores for express-session and express-rate-limit. They are documented in express.d.ts.

import { keyFor } from "./base/bounds.js";
import { checkOptions, checkStore } from "./base/error.js";
import { asStep, COUNT, READ } from "./calls/claims.js";
import { bestEffort, urgent } from "./calls/policy.js";
import { HoldingWindow } from "./limits/held-hits.js";
import { FixedWindow, total } from "./limits/windows.js";
import { clearCookieAtLogout, saveBeforeResponse } from "./logins/express-responses.js";
import { ExpressSessions } from "./logins/express-sessions.js";

/**
 * @typedef {import("../index.js").Dayfly} Dayfly
 * @typedef {import("./logins/express-sessions.js").SessionData} SessionData
 * @typedef {{sessionID: string, session: SessionData}} SessionRequest
 * @typedef {(error: unknown, result?: any) => void} Callback
 */

/**
 * @param {{Store: any}} expressSession
 * @param {Dayfly} db
 * @param {import("../express.js").SessionStoreOptions} options
 */
export function sessionStore(expressSession, db, options = {}) {
  if (typeof expressSession?.Store !== "function") {
    throw new TypeError("the first argument must be the express-session module, as in sessionStore(session, db)");
  }
  const sessions = new ExpressSessions(db, options);
  class DayflySessionStore extends expressSession.Store {
    /** @type {(request: SessionRequest) => void} */
    #generate = () => {};

    get = (/** @type {string} */ id, /** @type {Callback | undefined} */ callback) =>
      report(sessions.get(id), callback);
    set = (
      /** @type {string} */ id,
      /** @type {SessionData} */ session,
      /** @type {Callback | undefined} */ callback,
    ) => report(sessions.set(id, session), callback);
    touch = (
      /** @type {string} */ id,
      /** @type {SessionData} */ session,
      /** @type {Callback | undefined} */ callback,
    ) => report(sessions.touch(id, session), callback);
    destroy = (/** @type {string} */ id, /** @type {Callback | undefined} */ callback) =>
      report(sessions.destroy(id), callback);
    all = (/** @type {Callback | undefined} */ callback) => report(sessions.all(), callback);
    length = (/** @type {Callback | undefined} */ callback) => report(sessions.length(), callback);
    clear = (/** @type {Callback | undefined} */ callback) => report(sessions.clear(), callback);

    /** express-session assigns this, and calls it for a request whose session was not found. */
    set generate(generate) {
      this.#generate = generate;
    }

    get generate() {
      return (/** @type {SessionRequest} */ request) => {
        this.#generate(request);
        sessions.track(request.sessionID, request.session, { isUnsaved: true, isLogin: true });
        saveBeforeResponse(request, sessions);
      };
    }

    /** Ending the former session is the first write of a login, so it fails early in an outage. */
    regenerate(/** @type {SessionRequest} */ request, /** @type {Callback | undefined} */ callback) {
      report(sessions.destroy(request.sessionID, true), (error) => {
        // Even then the id changes, because a caller may ignore the error and store the user.
        this.generate(request);
        if (error) sessions.reject(request.session);
        callback?.(error);
      });
    }

    createSession(/** @type {SessionRequest} */ request, /** @type {SessionData} */ data) {
      const session = sessions.track(request.sessionID, super.createSession(request, data));
      saveBeforeResponse(request, sessions);
      clearCookieAtLogout(request);
      return session;
    }
  }
  return new DayflySessionStore();
}

/**
 * @param {Dayfly} db
 * @param {import("../express.js").RateLimitStoreOptions} options
 * @returns {import("../express.js").RateLimitStore}
 */
export function rateLimitStore(db, options = {}) {
  checkOptions(options, ["prefix", "deadlineMs"]);
  const { prefix = "rate-limit/", deadlineMs } = options;
  const [read, write] = [asStep(urgent({ deadlineMs })), asStep(bestEffort({ deadlineMs }))];
  checkStore(db, prefix);
  let windowMs = 0;
  const windowOf = (/** @type {string} */ id) => {
    if (!(windowMs > 0)) throw new TypeError("pass the store to rateLimit() first, with a windowMs above 0");
    return new HoldingWindow(db, new FixedWindow(db, keyFor(prefix, id), windowMs));
  };
  const toHits = (/** @type {import("./limits/windows.js").Slot[]} */ slots) => ({
    totalHits: total(slots),
    resetTime: new Date(slots[slots.length - 1].endsAt),
  });
  return {
    prefix,
    localKeys: false,
    init(settings) {
      windowMs = settings.windowMs;
    },
    async get(id) {
      const window = windowOf(id);
      const slots = await window.inOrder(READ, read, (step) => window.read(step));
      return slots.length > 0 ? toHits(slots) : undefined;
    },
    async increment(id) {
      const window = windowOf(id);
      return toHits((await window.inOrder(COUNT, write, (step) => window.add(1, step))).slots);
    },
    async decrement(id) {
      const window = windowOf(id);
      // It must see the earlier hits, but need not wait for other refunds.
      await window.inOrder("refund", read, async (step, queuedMs) => {
        const [slot] = await window.read(step);
        if (slot) await window.refund(1, slot.endsAt, asStep(write, queuedMs));
      });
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
function report(/** @type {Promise<unknown>} */ promise, /** @type {Callback | undefined} */ callback = undefined) {
  // Handle the rejection either way: `req.session.destroy()` passes no callback and awaits nothing.
  promise.then(
    (result) => callback?.(null, result),
    (error) => callback?.(error),
  );
  return callback ? undefined : promise;
}
