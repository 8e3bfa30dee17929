// Keeps an Express response from reporting a login or logout that other servers would not see.

import { hold } from "./held-response.js";

/** @typedef {import("./express-sessions.js").ExpressSessions} ExpressSessions */

/** The headers that describe a body or redirect, which an error page replaces. */
const CONTENT_HEADERS = ["content-length", "content-type", "etag", "location"];

/** @type {WeakSet<object>} */
const guarded = new WeakSet();
/** @type {WeakMap<object, Promise<unknown>>} The logout of each request whose response has not waited for it. */
const logouts = new WeakMap();

/**
 * Saves a changed session before the response begins, and passes a failure to the error handler.
 * express-session alone sends the status and the cookie while it saves. The browser would then
 * follow a redirect too early, or keep the cookie of a login that has failed.
 * @param {any} request
 * @param {ExpressSessions} sessions
 */
export function saveBeforeResponse(request, sessions) {
  const response = request.res;
  if (!response || guarded.has(response)) return;
  guarded.add(response);
  const { end } = response;
  response.end = (/** @type {unknown[]} */ ...content) => {
    const { session, next } = request;
    // Without a session, express-session neither saves nor sets the cookie.
    if (session && sessions.isRejected(session)) delete request.session;
    const isChanged = request.session && sessions.isChanged(session);
    // A page may ignore the outcome of its logout. One that reports an error has not.
    const logout = response.statusCode < 400 && logouts.get(request);
    logouts.delete(request);
    if (!next || response.headersSent || !(isChanged || logout)) return end.apply(response, content);
    const release = hold(response);
    Promise.all([logout, isChanged && promisedCall(session, session.save)])
      .finally(release)
      .then(() => end.apply(response, content))
      .catch((error) => {
        if (session) sessions.reject(session);
        replaceByError(response, error, next);
      });
    return response;
  };
}

/**
 * Calls a session's method, and returns the outcome that it passes to its callback.
 * @param {object} session
 * @param {(callback: (error?: unknown) => void) => void} method
 * @param {(error?: unknown) => void} [callback]
 */
function promisedCall(session, method, callback) {
  return new Promise((resolve, reject) => {
    method.call(session, (error) => {
      if (error) reject(error);
      else resolve(undefined);
      callback?.(error);
    });
  });
}

/**
 * Discards the response that a page has prepared, and passes an error to the error handler.
 * @param {any} response
 * @param {unknown} error
 * @param {(error: unknown) => void} next
 */
export function replaceByError(response, error, next) {
  if (!response.headersSent) for (const name of CONTENT_HEADERS) response.status(500).removeHeader(name);
  next(error);
}

/**
 * Makes the response wait for `request.session.destroy`, which also clears the cookie. That happens
 * even if the logout fails, so that the next user of this browser is not logged in.
 */
export function followLogout(/** @type {any} */ request) {
  const { session, res: response } = request;
  if (!response?.clearCookie) return;
  const { destroy } = session;
  function logOut(/** @type {((error?: unknown) => void) | undefined} */ callback) {
    const value = `=${encodeURIComponent(`s:${session.id}.`)}`;
    const pair = request.headers.cookie?.split(";").find((/** @type {string} */ it) => it.includes(value));
    const { expires: _, ...attributes } = session.cookie.data;
    if (pair && !response.headersSent) response.clearCookie(pair.split("=")[0].trim(), attributes);
    const ended = promisedCall(session, destroy, callback);
    // No response may be waiting for it.
    ended.catch(() => {});
    logouts.set(request, ended);
    return session;
  }
  Object.defineProperty(session, "destroy", { value: logOut, configurable: true, writable: true });
}
