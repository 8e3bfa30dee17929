import { Cluster } from "./cluster.js";
import { DayflyError, isControlFlow } from "./error.js";
import { createFeeds } from "./feeds.js";
import { checkFresh, FRESH_HEADER, freshHeader } from "./fresh.js";
import { parse, stringify } from "./json.js";
import { isSequenced, KeySource, markRetry } from "./keys.js";
import { LOCAL } from "./local.js";
import { sendWithRetries } from "./retries.js";
import { ACCEPT_INCOMPLETE, OUTAGE, STORE_PERCENT, URGENT } from "./urgent.js";

export const CALL_OPTIONS = ["signal", "deadlineMs", "onRetry"];
export const READ_OPTIONS = [...CALL_OPTIONS, "fresh"];
export const WRITE_OPTIONS = [...CALL_OPTIONS, "idempotencyKey", "observed", "confirm"];

const CONFIRMATIONS = ["local", "best-effort", "broker", "stored"];

/** Turns a request and its options into a call, which `retries.js` then sends. */
export class Transport {
  /** @type {Set<(path: string, body: string) => void>} Called after each write, even a failed one. */
  writeObservers = new Set();
  /** @type {import("./local.js").Local | undefined} */
  #local;
  #options;
  #cluster;
  #keys = new KeySource();

  constructor(urls, options) {
    this.#cluster = new Cluster(urls, options);
    checkFresh(options.fresh);
    this.#options = options;
    this.#local = options[LOCAL];
    this.session = this.#cluster.session;
    this.feeds = createFeeds(this, this.#local);
  }

  parse(text) {
    return parse(text, this.#options);
  }

  /** Reads a key from the replica in this process, or returns undefined if `send` is needed. */
  readLocally(/** @type {string} */ path) {
    return this.#options.fresh ? undefined : this.#local?.cached(path, this.#cluster.sessionToken({}), this);
  }

  /** Completes the options of a call with the client's. */
  withDefaults(options) {
    return { ...options, ...this.#cluster.limits(options) };
  }

  leave(/** @type {number} */ index) {
    this.#cluster.leave(index);
  }

  /**
   * `request` has `path`, and may have `method`, `body`, `headers`, `prefer`, `write`, `stream`,
   * `until`, `admin`, `poll` (the timing of a shared watch) and `isResumed` (a watch reconnects).
   */
  async send(request, options) {
    const body = request.body === undefined ? undefined : stringify(request.body);
    const fresh = freshHeader(request, options.fresh ?? this.#options.fresh);
    if (this.#local && !fresh && isPlainRead(request) && !options.signal?.aborted) {
      // A read that succeeds at once needs no timeout or retry state.
      const token = this.#cluster.sessionToken(request);
      const result = this.#localResult(await this.#local.read(request.method ?? "GET", request.path, body, token));
      if (result) return result;
    }
    if (request.write && options.confirm !== undefined && !CONFIRMATIONS.includes(options.confirm)) {
      throw new TypeError(`confirm must be one of ${CONFIRMATIONS.join(", ")}`);
    }
    if (options[URGENT] && this.#cluster.hasOutage) await this.#cluster.failUnlessRecovered();
    const wantsKey = request.write && (options.idempotencyKey ?? null) === null && this.#options.idempotency !== false;
    const own = wantsKey ? this.#keys.take() : undefined;
    const call = this.#toCall(request, body, options);
    if (request.write) this.#addWriteHeaders(call.headers, options, own?.key);
    if (fresh) call.headers.set(FRESH_HEADER, fresh);
    try {
      const response = await sendWithRetries(this.#cluster, call, options);
      if (!call.headers.has("dayfly-retry")) own?.release();
      return response;
    } catch (cause) {
      if (cause instanceof DayflyError) throw explain(cause, call);
      if (isControlFlow(cause)) throw cause;
      // For example an exception of `onRetry`. The caller must still learn that the write was sent.
      throw call.inDoubt ? explain(new DayflyError("client_error", String(cause), { cause }), call) : cause;
    } finally {
      if (request.write) for (const observe of this.writeObservers) observe(request.path, body ?? "");
    }
  }

  #localResult(/** @type {import("./local.js").LocalResponse | undefined} */ response) {
    if (!response || response.headers.get("dayfly-complete") === "false") return undefined;
    const { status, headers, body } = response;
    if (status === 200) return { headers, json: this.parse(body) };
    return status === 404 && JSON.parse(body).error.code === "no_such_key" ? { headers, json: undefined } : undefined;
  }

  /** @returns {import("./cluster.js").Call} */
  #toCall(request, /** @type {string | undefined} */ body, options) {
    const { method = "GET", path, write, stream, until, admin, poll, isResumed, prefer } = request;
    const headers = this.#cluster.headers(request.headers);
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
      outage: write ? options[OUTAGE] : undefined,
      storePercent: options[STORE_PERCENT],
      isUrgent: options[URGENT],
      acceptIncomplete: options[ACCEPT_INCOMPLETE] ?? this.#options.acceptIncomplete,
      mayGroup: !stream && !until && !poll && !request.headers,
      inDoubt: false,
      isSessionAhead: false,
      attached: undefined,
    };
  }

  #addWriteHeaders(/** @type {Map<string, string>} */ headers, options, /** @type {string | undefined} */ ownKey) {
    const { observed, idempotencyKey: key = null } = options;
    if ("observed" in options && !(typeof observed === "string" && (this.#local ? observed : isPrintable(observed)))) {
      throw new TypeError("observed must be a string returned by read(); omit it to remove unconditionally");
    }
    if (key !== null && key !== false && !(typeof key === "string" && /^(?! )[ -~]{0,254}[!-~]$/.test(key))) {
      throw new TypeError("idempotencyKey must be false, or 1 to 255 ASCII characters without surrounding spaces");
    }
    if (key ?? ownKey) headers.set("idempotency-key", key ?? ownKey);
    // The caller may be retrying a write with the key from an earlier error.
    if (isSequenced(key)) markRetry(headers);
    if (observed) headers.set("dayfly-observed", observed);
  }
}

/** Builds a query string, omitting undefined parameters. */
export function query(parameters) {
  let text = "";
  for (const name of Object.keys(parameters)) {
    if (parameters[name] !== undefined) text += `${text ? "&" : "?"}${name}=${encodeURIComponent(parameters[name])}`;
  }
  return text;
}

/** Encodes the name of a key, view or trigger as a URL path segment. */
export function segment(name) {
  if (typeof name !== "string" || name === "" || /[\ud800-\udfff]/u.test(name)) {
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

function explain(error, /** @type {import("./cluster.js").Call} */ { headers, inDoubt, until, isSessionAhead }) {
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
