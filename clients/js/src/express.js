// Stores for express-session and express-rate-limit. They are documented in express.d.ts.

import { followLogout, saveBeforeResponse } from "./logins/express-responses.js";
import { ExpressSessions } from "./logins/express-sessions.js";
import { deferred, failIfUsed, isOutage } from "./logins/unavailable-session.js";

export { rateLimitStore } from "./limits/express-store.js";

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
    /** @type {{id: string, error: any} | undefined} The load whose callback is running after an outage. */
    #failedLoad;

    get = (/** @type {string} */ id, /** @type {Callback | undefined} */ callback) =>
      report(sessions.get(id), callback && ((error, session) => this.#finishLoad(id, error, session, callback)));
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

    /** @type {(id: string, error: any, session: unknown, callback: Callback) => void} */
    #finishLoad(id, error, session, callback) {
      if (!isOutage(error)) return callback(error, session);
      this.#failedLoad = { id, error };
      try {
        callback(deferred(error));
      } finally {
        this.#failedLoad = undefined;
      }
    }

    /** express-session assigns this, and calls it for a request whose session was not found. */
    set generate(generate) {
      this.#generate = generate;
    }

    get generate() {
      return (/** @type {SessionRequest} */ request) => {
        const failure = this.#failedLoad?.id === request.sessionID && this.#failedLoad?.error;
        this.#failedLoad = undefined;
        if (failure) return this.#standIn(request, failure);
        this.#generate(request);
        sessions.track(request.sessionID, request.session, { isUnsaved: true, isLogin: true });
        saveBeforeResponse(request, sessions);
      };
    }

    /** Gives a request an empty session that cannot be saved. It has the real id, for a logout. */
    #standIn(/** @type {SessionRequest} */ request, /** @type {Error} */ error) {
      // Outside Express, as in a WebSocket's upgrade, there is no response that could fail later.
      if (!Reflect.get(request, "res")) throw error;
      sessions.markUnavailable(super.createSession(request, { cookie: {} }), error);
      failIfUsed(request, error);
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
      followLogout(request);
      return session;
    }
  }
  return new DayflySessionStore();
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
