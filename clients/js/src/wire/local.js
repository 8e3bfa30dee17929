// The internal interface through which the package dayfly-embedded plugs in its replica.

/** The key of the client option that holds a `Local`. */
export const LOCAL = Symbol("local");

/**
 * @typedef {{status: number, headers: import("./http.js").ReplyHeaders, body: string}} LocalResponse
 *
 * @typedef {object} Local A replica in the client's process.
 * @property {(request: import("./http.js").Request, cancellation: import("./http.js").Cancellation) =>
 *   Promise<import("./http.js").Reply>} send Serves any request.
 * @property {(method: string, path: string, body: string | undefined, sessionToken: string) =>
 *   LocalResponse | undefined | Promise<LocalResponse | undefined>} read
 *   Serves a read, or returns undefined if the read would have to wait.
 * @property {(path: string, sessionToken: string, parser: {parse(text: string): any}) =>
 *   {json?: any} | undefined} cached
 *   Serves the value of a key, from a cache if it is unchanged, or returns undefined.
 * @property {() => number} timeLeftMs The time until a function's deadline, or Infinity.
 * @property {() => import("../base/error.js").DayflyError | undefined} closedError Returns a new error once the replica is closed.
 * @property {boolean} mayFreeze Whether the process may be frozen once its handler has returned.
 * @property {() => Promise<void> | undefined} [whenIdle] Set by the client; see `Order`.
 * @property {(isFailure: boolean) => void} onClose Set by the client.
 */
