// Keeps an Express response from reporting a login or logout that other servers would not see.

/** The headers that describe a body or redirect, which an error page replaces. */
const CONTENT_HEADERS = ["content-length", "content-type", "etag", "location"];

/** @type {WeakSet<object>} */
const guarded = new WeakSet();

/**
 * Saves a changed session before the response begins, and passes a failure to the error handler.
 * express-session alone sends the status and the cookie while it saves. The browser would then
 * follow a redirect too early, or keep the cookie of a login that has failed.
 * @param {any} request
 * @param {import("./express-sessions.js").ExpressSessions} sessions
 */
export function saveBeforeResponse(request, sessions) {
  const response = request.res;
  if (!response || guarded.has(response)) return;
  guarded.add(response);
  const { end } = response;
  let isSaving = false;
  response.end = (/** @type {unknown[]} */ ...content) => {
    const { session, next } = request;
    if (isSaving) return response;
    // Without a session, express-session neither saves nor sets the cookie.
    if (session && sessions.isRejected(session)) delete request.session;
    if (!request.session || !next || response.headersSent || !sessions.isChanged(session)) {
      return end.apply(response, content);
    }
    isSaving = true;
    // Later middleware must take the response for sent, or it would replace it with a 404.
    Object.defineProperty(response, "headersSent", { value: true, configurable: true });
    session.save((/** @type {unknown} */ error) => {
      isSaving = false;
      delete response.headersSent;
      try {
        if (error) throw error;
        end.apply(response, content);
      } catch (failure) {
        sessions.reject(session);
        if (!response.headersSent) for (const name of CONTENT_HEADERS) response.status(500).removeHeader(name);
        next(failure);
      }
    });
    return response;
  };
}

/**
 * Makes `request.session.destroy` clear the cookie too, so that the browser is also logged out at a
 * server that is cut off from this one.
 */
export function clearCookieAtLogout(/** @type {any} */ request) {
  const { session, res: response } = request;
  const { destroy } = session;
  function logOut(/** @type {unknown} */ callback) {
    const value = `=${encodeURIComponent(`s:${session.id}.`)}`;
    const pair = request.headers.cookie?.split(";").find((/** @type {string} */ it) => it.includes(value));
    const { expires: _, ...attributes } = session.cookie.data;
    if (pair && !response.headersSent) response.clearCookie(pair.split("=")[0].trim(), attributes);
    return destroy.call(session, callback);
  }
  if (response?.clearCookie)
    Object.defineProperty(session, "destroy", { value: logOut, configurable: true, writable: true });
}
