// Supplies the access token of each request, from the option `token` or `fetchToken`.

import { DayflyError, isControlFlow } from "../base/error.js";
import { within } from "../base/time.js";

/** @typedef {() => string | undefined | Promise<string | undefined>} TokenCallback */

/** The key of an internal option of the client, with the cache behind its `token` callback. */
export const TOKEN_CACHE = Symbol("tokenCache");
/** The share of its lifetime after which a token is renewed. */
const RENEWAL_SHARE = 0.8;
/**
 * How long a token is kept if this clock cannot tell its lifetime. A rejection renews it earlier.
 */
const UNKNOWN_LIFETIME_MS = 60_000;
/**
 * How long calls wait for a fetch that another call has begun, before one of them fetches again.
 */
const FETCH_SHARED_MS = 10_000;

/**
 * Keeps the result of `fetchToken` until it is about to expire. Concurrent calls share one fetch.
 */
export class TokenCache {
  #fetch;
  /** @type {{result: Promise<string | undefined>, renewAt: number, text?: string} | undefined} */
  #latest;
  #forgets = 0;

  constructor(/** @type {TokenCallback} */ fetch) {
    this.#fetch = fetch;
  }

  /** @returns {Promise<string | undefined>} */
  get = async () => {
    // The wall clock keeps running while a device sleeps.
    if (!this.#latest || Date.now() >= this.#latest.renewAt) this.#latest = this.#begin();
    const forgets = this.#forgets;
    const text = await this.#latest.result;
    // A token that was requested before `forget` may belong to the previous user.
    return this.#forgets === forgets ? text : this.get();
  };

  #begin() {
    /** @type {{result: Promise<string | undefined>, renewAt: number, text?: string}} */
    const attempt = { result: (async () => this.#fetch())(), renewAt: Date.now() + FETCH_SHARED_MS };
    attempt.result.then(
      (text) => Object.assign(attempt, { text, renewAt: text ? Date.now() + keepMs(text) : 0 }),
      () => (attempt.renewAt = 0),
    );
    return attempt;
  }

  /** Renews the token before its next use, because a replica has rejected the header `sent`. */
  doubt(/** @type {string | undefined} */ sent = undefined) {
    const text = this.#latest?.text?.trim();
    if (this.#latest && text && (sent === undefined || sent.endsWith(text))) this.#latest.renewAt = 0;
  }

  forget() {
    this.#latest = undefined;
    this.#forgets++;
  }
}

/** Reads a JSON Web Token's `exp` claim. */
function keepMs(/** @type {string} */ token) {
  try {
    const { exp } = JSON.parse(atob(token.split(".")[1].replaceAll("-", "+").replaceAll("_", "/")));
    const leftMs = exp * 1000 - Date.now();
    return leftMs > 0 ? leftMs * RENEWAL_SHARE : UNKNOWN_LIFETIME_MS;
  } catch {
    return UNKNOWN_LIFETIME_MS;
  }
}

/**
 * Runs a token callback within a call's limits.
 * @param {TokenCallback} callback
 * @param {number} limitMs
 * @param {AbortSignal | undefined} signal
 */
export async function callForToken(callback, limitMs, signal) {
  try {
    return await within(limitMs, signal, callback());
  } catch (cause) {
    if (isControlFlow(cause)) throw cause;
    if (!signal?.aborted) throw new DayflyError("no_token", `the token callback failed: ${cause}`, { cause });
  }
}
