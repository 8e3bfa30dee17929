// Serves the Express pages that need no session while a request's session cannot be loaded.
//
// express-session loads the session before every route. Throwing where a page reads it could crash
// the process, so the page gets an empty session. If it uses that, its response becomes the error.

import { replaceByError } from "./express-responses.js";

/** The properties of a request through which a page uses its session. */
const PROPERTIES = ["session", "sessionID"];

/** Returns whether the error of a load is that of an outage, and not of a wrong configuration. */
export function isOutage(/** @type {any} */ error) {
  return error?.status >= 500 || ["timeout", "unreachable"].includes(error?.code);
}

/** Wraps an error so that express-session calls `generate`, and does not fail the request. */
export function deferred(/** @type {Error} */ cause) {
  return Object.assign(new Error(cause.message, { cause }), { code: "ENOENT", status: 503 });
}

/**
 * Fails the response if the page uses the request's session, and otherwise leaves its cookie alone.
 * @param {any} request
 * @param {Error} error
 */
export function failIfUsed(request, error) {
  const { session, res: response } = request;
  /** @type {Record<string, unknown>} */
  const values = { session, sessionID: request.sessionID };
  let [isUsed, hasFailed] = [false, false];
  for (const name of PROPERTIES) {
    Object.defineProperty(request, name, {
      configurable: true,
      enumerable: true,
      // express-session reads both itself, until it has given the session its own `save`.
      get: () => ((isUsed ||= Object.hasOwn(session, "save")), values[name]),
      set(value) {
        values[name] = value;
      },
    });
  }
  /** Returns whether the response must fail. Otherwise hides the session from express-session. */
  const mustFail = () => {
    if (isUsed && !hasFailed) return (hasFailed = true);
    for (const name of PROPERTIES) delete request[name];
    return false;
  };
  const { end, writeHead } = response;
  response.end = (/** @type {unknown[]} */ ...content) => {
    if (!mustFail()) return end.apply(response, content);
    // Express writes its own 404 and error pages after the last handler, so none can take the
    // error.
    if (!request.next) return Object.assign(response, { statusCode: 503, statusMessage: "" }).end(...content);
    replaceByError(response, error, request.next);
    return response;
  };
  // A page that streams its response cannot be replaced.
  response.writeHead = (/** @type {unknown[]} */ ...head) => {
    if (mustFail()) response.destroy(error);
    return writeHead.apply(response, head);
  };
}
