// What all calls of a client share: its URLs, credentials, session and outage detector.

import { DayflyError } from "../base/error.js";
import { aborted, timing } from "../base/time.js";
import { Exchanges } from "../wire/exchanges.js";
import { LOCAL } from "../wire/local.js";
import { callForToken, TOKEN_CACHE } from "./access-token.js";
import { LossDetector } from "./loss.js";
import { Order } from "./order.js";
import { OutageDetector, PROBE_TIMEOUT_MS } from "./outage.js";
import { URGENT, URGENT_DEADLINE_MS } from "./policy.js";
import { Session } from "./session.js";

/**
 * @typedef {object} Call A request and its progress.
 * @property {string} method
 * @property {string} path
 * @property {Map<string, string>} headers By lower-case name.
 * @property {string} [body]
 * @property {boolean} [write]
 * @property {boolean} [stream]
 * @property {boolean} [until]
 * @property {boolean} [admin] Whether it ignores the session.
 * @property {{holdSeconds: number, limitMs: number}} [poll] The timing of a shared watch.
 * @property {boolean} [isResumed] Whether a watch reconnects.
 * @property {string | false} [prefer]
 * @property {string} [confirm]
 * @property {string} [outage]
 * @property {number} [storePercent]
 * @property {boolean} [isUrgent]
 * @property {boolean} [acceptIncomplete]
 * @property {boolean} [mayGroup] Whether its next attempt may share a request with other calls.
 * @property {boolean} [lingers] Whether its group waits briefly for further calls.
 * @property {import("../wire/connections.js").Lane} [lane]
 * @property {import("./order.js").Ticket} [ticket] Its place in the queues of its keys.
 * @property {boolean} [isQueued] Whether it was behind another call when it was made.
 * @property {boolean} [hasPassed] Whether this read has returned without waiting for its turn.
 * @property {boolean} [inDoubt] Whether some attempt at this write may have been applied.
 * @property {boolean} [isSessionAhead]
 * @property {{token: string, opaque: string}} [attached] The session's part of `headers`.
 *
 * @typedef {import("../wire/exchanges.js").Result} Result
 * @typedef {import("../../index.js").Options & {
 *   [LOCAL]?: import("../wire/local.js").Local,
 *   [TOKEN_CACHE]?: import("./access-token.js").TokenCache,
 * }} ClientOptions
 * @typedef {{deadlineMs: number, timeoutMs: number, onRetry?: (error: DayflyError) => void}} Limits
 */

/** With several URLs, the share of its deadline after which an urgent call tries the next one. */
const URGENT_ATTEMPT_SHARE = 0.7;
/** How long a replica may take to show that it is running, after a request to it has timed out. */
const HEALTH_CHECK_MS = 400;
/** An attempt needs this much of a function's remaining time. */
export const LAST_ATTEMPT_MS = 500;

export class Cluster {
  session = new Session();
  /**
   * Index of the URL in use. The client sticks to a replica until it fails, because that replica
   * already has the client's writes.
   */
  current = 0;
  order = new Order();

  constructor(/** @type {string | URL | readonly (string | URL)[]} */ urls, /** @type {ClientOptions} */ options) {
    this.urls = [urls].flat().map(baseUrl);
    if (this.urls.length === 0) throw new TypeError("at least one URL is required");
    if (!/^[\w!#$%&'*+.^`|~-]+$/.test(options.tokenHeader ?? "x")) throw new TypeError("tokenHeader is no header name");
    this.options = options;
    this.tokenCache = options[TOKEN_CACHE];
    /** @type {import("../wire/local.js").Local | undefined} */
    this.local = options[LOCAL];
    this.session.import(options.session || "");
    this.losses = new LossDetector(this.urls, this.session, options.lossTimeoutMs);
    this.outages = new OutageDetector(this.urls);
    this.exchanges = new Exchanges(options, (dispatch, result) => this.#record(dispatch, result));
  }

  /** @returns {Limits} */
  limits(/** @type {import("./policy.js").Options} */ options) {
    const defaultMs = this.options.deadlineMs ?? (options[URGENT] ? URGENT_DEADLINE_MS : 30_000);
    const { deadlineMs = defaultMs, onRetry = this.options.onRetry } = options;
    const shareMs = options[URGENT] && this.urls.length > 1 ? deadlineMs * URGENT_ATTEMPT_SHARE : Infinity;
    return { deadlineMs, onRetry, timeoutMs: Math.min(this.options.timeoutMs ?? 10_000, shareMs) };
  }

  /** Fails over from the URL at `index`. Concurrent failures at the same URL advance only once. */
  leave(/** @type {number} */ index) {
    if (this.current === index) this.current = (index + 1) % this.urls.length;
  }

  /** Returns the client's headers together with a request's own. */
  headers(/** @type {Record<string, string | undefined> | undefined} */ own = undefined) {
    // The first use of `Headers` makes Node load its HTTP client, which slows down a cold start.
    /** @type {Map<string, string>} */
    const headers = new Map();
    if (this.options.headers) new Headers(this.options.headers).forEach((value, name) => headers.set(name, value));
    for (const name in own) if (own[name]) headers.set(name, own[name]);
    return headers;
  }

  sessionToken(/** @type {{admin?: boolean, isUrgent?: boolean}} */ { admin, isUrgent }) {
    if (admin || this.options.session === false) return "";
    return isUrgent ? this.session._urgentToken() : this.session._token();
  }

  /** Puts the session's current token into the headers, and returns it; "" if there is none. */
  attachSession(/** @type {Call} */ call) {
    const { headers, attached } = call;
    const token = this.sessionToken(call);
    const opaque = call.write ? this.session.opaque : "";
    if (token) headers.set("dayfly-after", token);
    else if (attached?.token) headers.delete("dayfly-after");
    if (opaque) headers.set("dayfly-context", opaque);
    else if (attached?.opaque) headers.delete("dayfly-context");
    call.attached = { token, opaque };
    return token;
  }

  /**
   * Puts the access token into the headers. Returns a promise only if a callback supplies it.
   * @param {Map<string, string>} headers
   * @param {number} limitMs
   * @param {AbortSignal | undefined} signal
   */
  authorize(headers, limitMs, signal) {
    const { token } = this.options;
    if (typeof token !== "function") return this.#setToken(headers, token, signal);
    if (signal?.aborted) throw aborted(signal);
    return callForToken(token, limitMs, signal).then((text) => this.#setToken(headers, text, signal));
  }

  /**
   * @param {Map<string, string>} headers
   * @param {string | undefined} token
   * @param {AbortSignal | undefined} signal
   */
  #setToken(headers, token, signal) {
    if (signal?.aborted) throw aborted(signal);
    if (!token) return;
    // Validate here, because the error of an HTTP client would contain the access token.
    if (!/^[!-~]+\s*$/.test(token)) throw new DayflyError("bad_token", "the access token contains invalid characters");
    headers.set(this.tokenHeader, `Bearer ${token}`.trimEnd());
  }

  get tokenHeader() {
    return this.options.tokenHeader?.toLowerCase() ?? "authorization";
  }

  /**
   * Makes one attempt, whose response the replica may delay for `seconds`.
   * @param {string} url
   * @param {Call} call
   * @param {number} limitMs
   * @param {number} seconds
   * @param {AbortSignal} [signal]
   */
  attempt(url, call, limitMs, seconds, signal) {
    return this.exchanges.send({ url, call, began: timing.now(), limitMs, seconds, signal });
  }

  /** @type {(dispatch: import("../wire/group.js").Dispatch, result: Result) => Result} */
  #record({ url, began }, result) {
    if (!this.local) this.outages.record(url, began, result.error);
    return result;
  }

  async failUnlessRecovered() {
    const probeAll = () => Promise.all(this.urls.map((url) => this.#checkHealth(url, PROBE_TIMEOUT_MS)));
    if (await this.outages.hasEnded(probeAll)) return;
    const cause = this.outages.error;
    throw new DayflyError("unreachable", `no replica is responding, so nothing was sent (${cause?.message})`, {
      cause,
    });
  }

  /** Returns whether a replica responds promptly to a request that needs no broker. */
  async isRunning(/** @type {string} */ url, /** @type {AbortSignal | undefined} */ signal) {
    if (this.local) return this.local.timeLeftMs() > LAST_ATTEMPT_MS;
    const { error, retry } = await this.#checkHealth(url, HEALTH_CHECK_MS, signal);
    // The response need not be JSON.
    return !error || (!retry && error.status !== undefined);
  }

  /** @type {(url: string, limitMs: number, signal?: AbortSignal) => Promise<any>} */
  #checkHealth(url, limitMs, signal) {
    return this.attempt(url, { method: "GET", path: "/healthz", headers: this.headers() }, limitMs, 0, signal);
  }
}

function baseUrl(/** @type {string | URL} */ url) {
  if (!/^https?:\/\/[^/?#@]+(\/[^?#]*)?$/i.test(String(url))) {
    throw new TypeError("a URL must begin with http:// or https://, and have no user, query or fragment");
  }
  return new URL(url).href.replace(/\/+$/, "");
}
