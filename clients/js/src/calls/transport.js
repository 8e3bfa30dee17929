import { DayflyError, isControlFlow } from "../base/error.js";
import { parse, stringify } from "../base/json.js";
import { timing } from "../base/time.js";
import { createFeeds } from "../watches/feeds.js";
import { LOCAL } from "../wire/local.js";
import { IMMEDIATE, TAKE } from "./claims.js";
import { Cluster } from "./cluster.js";
import { checkFresh, FRESH_HEADER, freshHeader } from "./fresh.js";
import { isSequenced, KeySource, markRetry } from "./keys.js";
import { passInOutage } from "./passing.js";
import { ACCEPT_INCOMPLETE, LINGERS, OUTAGE, STORE_PERCENT, TURN, URGENT } from "./policy.js";
import { Retries } from "./retries.js";

/**
 * @typedef {import("./claims.js").Claim} Claim
 * @typedef {import("./cluster.js").Call} Call
 * @typedef {import("../wire/exchanges.js").Success} Success
 * @typedef {import("./policy.js").Options} Options
 *
 * @typedef {Record<string, string | number | boolean | undefined>} Query
 * @typedef {import("./cluster.js").ClientOptions} ClientOptions
 *
 * @typedef {object} ApiRequest
 * @property {string} path
 * @property {string} [method]
 * @property {unknown} [body]
 * @property {Record<string, string | undefined>} [headers]
 * @property {string | false} [prefer]
 * @property {boolean} [write]
 * @property {boolean} [stream]
 * @property {boolean} [until]
 * @property {boolean} [admin] Whether it ignores the session.
 * @property {Call["poll"]} [poll] The timing of a shared watch.
 * @property {boolean} [isResumed] Whether a watch reconnects.
 * @property {Claim[]} [claims] The keys on which it keeps its order.
 * @property {(json: any) => Promise<void>} [readRest] Completes a write's paged
 * response, before later calls change the value.
 */

export const CALL_OPTIONS = ["signal", "deadlineMs", "onRetry"];
export const READ_OPTIONS = [...CALL_OPTIONS, "fresh"];
export const WRITE_OPTIONS = [...CALL_OPTIONS, "idempotencyKey", "observed", "confirm"];

const CONFIRMATIONS = ["local", "best-effort", "broker", "stored"];

/** Turns a request and its options into a call, which `retries.js` then sends. */
export class Transport {
  /** @type {Set<(path: string, body: string) => void>} Called after each write, even a failed one. */
  writeObservers = new Set();
  /** @type {Set<() => void>} Called when the client forgets its token. */
  tokenObservers = new Set();
  /** @type {import("../wire/local.js").Local | undefined} */
  #local;
  #options;
  #keys = new KeySource();
  /** @type {DayflyError | undefined} Lost writes that only a watch has noticed, which the next call reports. */
  unreportedLoss;

  constructor(/** @type {string | URL | readonly (string | URL)[]} */ urls, /** @type {ClientOptions} */ options) {
    this.cluster = new Cluster(urls, options);
    checkFresh(options.fresh);
    this.#options = options;
    this.#local = options[LOCAL];
    this.session = this.cluster.session;
    // Further clients of the replica are internal, and only read.
    if (this.#local) this.#local.whenIdle ??= () => this.cluster.order.whenIdle();
    this.feeds = createFeeds(this);
  }

  parse(/** @type {string} */ text) {
    return parse(text, this.#options);
  }

  forgetToken() {
    this.cluster.tokenCache?.forget();
    this.feeds.restart();
    for (const observe of this.tokenObservers) observe();
  }

  /** Reads a key from the replica in this process, or returns undefined if `send` is needed. */
  readLocally(/** @type {string} */ path, /** @type {string} */ key) {
    if (!this.#local || this.#options.fresh || this.cluster.order.has(key)) return undefined;
    return this.#local.cached(path, this.cluster.sessionToken({}), this);
  }

  /** Completes the options of a call with the client's. */
  withDefaults(/** @type {Options} */ options) {
    return { ...options, ...this.cluster.limits(options) };
  }

  /** Watches would only pass the report on, and urgent calls go on without lost writes anyway. */
  #throwUnreportedLoss(/** @type {ApiRequest} */ { stream, poll, admin }, /** @type {Options} */ options) {
    const loss = this.unreportedLoss;
    if (!loss || stream || poll || admin || options[URGENT]) return;
    this.unreportedLoss = undefined;
    throw loss;
  }

  /**
   * Runs a task of several calls as one call on the claimed keys. Each of them needs the options
   * from `asStep`, or it would wait for the task itself.
   * @template T
   * @param {Claim[]} claims
   * @param {Options} options The deadline and signal of the wait.
   * @param {(turn: import("./claims.js").Turn) => Promise<T>} task
   * @param {boolean} startsAtOnce For a task that takes effect with its first call. That call then
   *   does the waiting, and may share a group with earlier and later calls.
   */
  async inOrder(claims, options, task, startsAtOnce = false) {
    const { order } = this.cluster;
    const ticket = order.enter(claims);
    try {
      if (!ticket.isBlocked) return await task(IMMEDIATE);
      if (startsAtOnce) return await task({ queuedMs: 0, ticket });
      const began = timing.now();
      const limitMs = Math.min(this.cluster.limits(options).deadlineMs, this.#local?.timeLeftMs() ?? Infinity);
      await ticket.wait(limitMs, options.signal);
      return await task({ queuedMs: timing.now() - began });
    } finally {
      order.leave(ticket);
    }
  }

  /** @returns {Promise<Success>} */
  async send(/** @type {ApiRequest} */ request, /** @type {Options} */ options) {
    const body = request.body === undefined ? undefined : stringify(request.body);
    const fresh = freshHeader(request, options.fresh ?? this.#options.fresh);
    if (request.write) this.#checkWriteOptions(options);
    this.#throwUnreportedLoss(request, options);
    const { order } = this.cluster;
    const turn = options[TURN];
    const entered = request.claims && !turn ? order.enter(request.claims) : undefined;
    const ticket = entered ?? turn?.ticket;
    if (turn) turn.ticket = undefined;
    /** @type {Call | undefined} */
    let call;
    try {
      if (this.#local && !fresh && isPlainRead(request) && !options.signal?.aborted && !ticket?.isBlocked) {
        // A read that succeeds at once needs no timeout or retry state.
        const token = this.cluster.sessionToken(request);
        const result = this.#localResult(await this.#local.read(request.method ?? "GET", request.path, body, token));
        if (result) return result;
      }
      if (options[URGENT] && this.cluster.outages.isKnown) await this.cluster.failUnlessRecovered();
      const wantsKey =
        request.write && (options.idempotencyKey ?? null) === null && this.#options.idempotency !== false;
      const own = wantsKey ? this.#keys.take() : undefined;
      call = this.#toCall(request, body, options, ticket);
      if (request.write) addWriteHeaders(call.headers, options, own?.key);
      if (fresh) call.headers.set(FRESH_HEADER, fresh);
      const mayPass = call.isQueued && !call.write && !call.isUrgent && fresh !== "true";
      const sending = new Retries(this.cluster, call, options).run();
      const response = await (mayPass ? passInOutage(this.cluster, call, sending) : sending);
      if (!call.headers.has("dayfly-retry")) own?.release();
      call = undefined;
      if (request.readRest && response.json?.next) await request.readRest(response.json);
      return response;
    } catch (cause) {
      throw call ? toCallError(cause, call) : cause;
    } finally {
      if (entered) order.leave(entered);
      if (request.write) for (const observe of this.writeObservers) observe(request.path, body ?? "");
    }
  }

  #localResult(/** @type {import("../wire/local.js").LocalResponse | undefined} */ response) {
    if (!response || response.headers.get("dayfly-complete") === "false") return undefined;
    const { status, headers, body } = response;
    if (status === 200) return { headers, json: this.parse(body) };
    return status === 404 && JSON.parse(body).error.code === "no_such_key" ? { headers, json: undefined } : undefined;
  }

  /**
   * @param {ApiRequest} request
   * @param {string | undefined} body
   * @param {Options} options
   * @param {Call["ticket"]} ticket
   * @returns {Call}
   */
  #toCall(request, body, options, ticket) {
    const { method = "GET", path, write, stream, until, admin, poll, isResumed, prefer } = request;
    const headers = this.cluster.headers(request.headers);
    if (body !== undefined) headers.set("content-type", "application/json");
    return {
      method,
      path,
      headers,
      body,
      write,
      stream,
      until,
      admin,
      poll,
      isResumed,
      prefer,
      confirm: write ? options.confirm : undefined,
      outage: options[OUTAGE],
      storePercent: options[STORE_PERCENT],
      isUrgent: options[URGENT],
      acceptIncomplete: !write && (options[ACCEPT_INCOMPLETE] ?? this.#options.acceptIncomplete),
      mayGroup: !stream && !until && !poll && !request.headers,
      lingers: options[LINGERS],
      lane: laneOf(request, options),
      ticket,
      isQueued: ticket?.isBlocked ?? false,
      inDoubt: false,
      isSessionAhead: false,
      attached: undefined,
    };
  }

  #checkWriteOptions(/** @type {Options} */ options) {
    const { confirm, observed, idempotencyKey: key = null } = options;
    if (confirm !== undefined && !CONFIRMATIONS.includes(confirm)) {
      throw new TypeError(`confirm must be one of ${CONFIRMATIONS.join(", ")}`);
    }
    if ("observed" in options && !(typeof observed === "string" && (this.#local ? observed : isPrintable(observed)))) {
      throw new TypeError("observed must be a string returned by read(); omit it to remove unconditionally");
    }
    if (key !== null && key !== false && !(typeof key === "string" && /^(?! )[ -~]{0,254}[!-~]$/.test(key))) {
      throw new TypeError("idempotencyKey must be false, or 1 to 255 ASCII characters without surrounding spaces");
    }
  }
}

/**
 * @param {Map<string, string>} headers
 * @param {Options} options
 * @param {string | undefined} ownKey
 */
function addWriteHeaders(headers, { observed, idempotencyKey }, ownKey) {
  const key = idempotencyKey ?? ownKey;
  if (key) headers.set("idempotency-key", key);
  // The caller may be retrying a write with the key from an earlier error.
  if (isSequenced(idempotencyKey)) markRetry(headers);
  if (observed) headers.set("dayfly-observed", observed);
}

/** @returns {import("../wire/connections.js").Lane} */
function laneOf(/** @type {ApiRequest} */ { write, until, poll, claims }, /** @type {Options} */ options) {
  if (until || poll) return "watch";
  if (options[URGENT]) return "urgent";
  if (!write) return "read";
  return claims?.some(({ mode }) => mode?.startsWith(TAKE)) ? "lease" : "write";
}

function toCallError(/** @type {unknown} */ cause, /** @type {Call} */ call) {
  if (cause instanceof DayflyError) return explain(cause, call);
  if (isControlFlow(cause) || !call.inDoubt) return cause;
  // For example an exception of `onRetry`. The caller must still learn that the write was sent.
  return explain(new DayflyError("client_error", String(cause), { cause }), call);
}

/** Builds a query string, omitting undefined parameters. */
export function query(/** @type {Query} */ parameters = {}) {
  let text = "";
  for (const name of Object.keys(parameters)) {
    const value = parameters[name];
    if (value !== undefined) text += `${text ? "&" : "?"}${name}=${encodeURIComponent(value)}`;
  }
  return text;
}

/** Encodes the name of a key, view or trigger as a URL path segment. */
export function segment(/** @type {string} */ name) {
  if (typeof name !== "string" || name === "" || !name.isWellFormed()) {
    throw new TypeError("a name must be a non-empty string of well-formed Unicode");
  }
  return encodeURIComponent(name);
}

/** @param {{method?: string, path: string, stream?: boolean, until?: boolean}} request */
function isPlainRead({ method = "GET", path, stream, until }) {
  return (method === "GET" || path === "/v1/read") && !stream && !until;
}

function isPrintable(/** @type {string} */ text) {
  return /^[ -~]+$/.test(text.trim());
}

function explain(
  /** @type {DayflyError} */ error,
  /** @type {import("./cluster.js").Call} */ { headers, inDoubt, until, isSessionAhead },
) {
  if (error.code === "not_yet" && isSessionAhead && headers.has("dayfly-after")) {
    error.message = "no replica has this session's writes yet: try again, or call session.clear() to stop waiting";
  } else if (error.code === "not_yet" && until) {
    error.message = "the value did not reach the goal before the deadline";
  } else if (error.code === "bad_context" && headers.has("dayfly-after")) {
    error.message += ". If this session is damaged, session.clear() resets it";
  }
  if (inDoubt) {
    error.outcome = "unknown";
    // What a rejected retry says about itself is not true of the call.
    error.message = error.message.replace(/(;|, so) nothing was applied/, "");
    error.message += " (the write may have been applied)";
  }
  error.idempotencyKey = headers.get("idempotency-key") ?? undefined;
  return error;
}
