import { DayflyError, errorOf, isControlFlow } from "./error.js";
import { Feeds } from "./feeds.js";
import { checkFresh, FRESH_HEADER, freshHeader, freshnessError } from "./fresh.js";
import { parse, stringify } from "./json.js";
import { KeySource, SEQUENCED } from "./keys.js";
import { LOCAL } from "./local.js";
import { LossDetector, probe } from "./loss.js";
import { sendNamed } from "./names.js";
import { OutageDetector, PROBE_TIMEOUT_MS } from "./outage.js";
import { Session } from "./session.js";
import { aborted, sleep, timing, within } from "./time.js";
import { ACCEPT_INCOMPLETE, OUTAGE, SLOW_BROKER_MS, STORE_PERCENT, URGENT, URGENT_DEADLINE_MS } from "./urgent.js";
import { Waiver } from "./waiver.js";

export const CALL_OPTIONS = ["signal", "deadlineMs", "onRetry"];
export const READ_OPTIONS = [...CALL_OPTIONS, "fresh"];
export const WRITE_OPTIONS = [...CALL_OPTIONS, "idempotencyKey", "observed", "confirm"];

const CONFIRMATIONS = ["local", "best-effort", "broker", "stored"];
/** With several URLs, the share of its deadline after which an urgent call tries the next one. */
const URGENT_ATTEMPT_SHARE = 0.7;
/** How long a replica may take to show that it is running, after a request to it has timed out. */
const HEALTH_CHECK_MS = 400;
/** An attempt needs this much of a function's remaining time. */
const LAST_ATTEMPT_MS = 500;
const BACKOFF_FIRST_MS = 100;
const BACKOFF_MAX_MS = 2000;
/** An urgent call must notice within its deadline that a restart has finished. */
const URGENT_BACKOFF_MAX_MS = 200;
/** How long a replica may wait for the session's writes before the client checks for a loss. */
const SESSION_WAIT_SECONDS = 1;
/** The longest poll. By default, nginx waits 60 s for a response and API Gateway about 30 s. */
const POLL_SECONDS_MAX = 25;
/** A watch calls its token callback again if the callback has not returned within this time. */
const TOKEN_TIMEOUT_MS = 30_000;
const LOST = "earlier writes of this session appear to be lost, and the session no longer waits for them";
/** Node's error codes for a request that was never sent. Browsers do not expose the cause. */
const NOT_SENT = ["ECONNREFUSED", "ENOTFOUND", "EAI_AGAIN", "UND_ERR_CONNECT_TIMEOUT"];
/** Error codes of 503 responses that guarantee that the write was not applied. */
const NOT_APPLIED = ["not_yet", "busy", "wrong_key", "too_many_waits", "no_rights"];

/** Sends requests: failover, retries, idempotency keys and the session. */
export class Transport {
  session = new Session();
  /** @type {Set<(path: string, body: string) => void>} Called after each write, even a failed one. */
  writeObservers = new Set();
  /** @type {import("./local.js").Local | undefined} */
  #local;
  #urls;
  #options;
  #losses;
  #outages;
  #keys = new KeySource();
  /**
   * Index of the URL in use. The client sticks to a replica until it fails, because that replica
   * already has the client's writes.
   */
  #current = 0;

  constructor(urls, options) {
    this.#urls = [urls].flat().map(baseUrl);
    if (this.#urls.length === 0) throw new TypeError("at least one URL is required");
    checkFresh(options.fresh);
    this.#options = options;
    this.#local = options[LOCAL];
    this.feeds = new Feeds(this, this.#local);
    this.session.import(options.session || "");
    this.#losses = new LossDetector(this.#urls, this.session, options.lossTimeoutMs);
    this.#outages = new OutageDetector(this.#urls);
  }

  parse(text) {
    return parse(text, this.#options);
  }

  /** Reads a key from the replica in this process, or returns undefined if `send` is needed. */
  readLocally(/** @type {string} */ path) {
    return this.#options.fresh ? undefined : this.#local?.cached(path, this.#sessionToken({}), this);
  }

  /** Completes the options of a call with the client's. */
  withDefaults(options) {
    const defaultMs = this.#options.deadlineMs ?? (options[URGENT] ? URGENT_DEADLINE_MS : 30_000);
    const { deadlineMs = defaultMs, onRetry = this.#options.onRetry } = options;
    const shareMs = options[URGENT] && this.#urls.length > 1 ? deadlineMs * URGENT_ATTEMPT_SHARE : Infinity;
    return { ...options, deadlineMs, onRetry, timeoutMs: Math.min(this.#options.timeoutMs ?? 10_000, shareMs) };
  }

  /** Fails over from the URL at `index`. Concurrent failures at the same URL advance only once. */
  leave(index) {
    if (this.#current === index) this.#current = (index + 1) % this.#urls.length;
  }

  /**
   * `request` has `path`, and may have `method`, `body`, `headers`, `prefer`, `write`, `stream`,
   * `until`, `admin`, `poll` (the timing of a shared watch) and `isResumed` (a watch reconnects).
   */
  async send(request, options) {
    const body = request.body === undefined ? undefined : stringify(request.body);
    const fresh = freshHeader(request, options.fresh ?? this.#options.fresh);
    if (this.#local && !fresh && isPlainRead(request) && !options.signal?.aborted) {
      // A read that succeeds at once needs no timeout, abort controller or retry state.
      const response = await this.#local.read(request.method ?? "GET", request.path, body, this.#sessionToken(request));
      if (response && response.headers.get("dayfly-complete") !== "false") {
        const { status, headers, body: text } = response;
        if (status === 200) return { headers, json: this.parse(text) };
        if (status === 404 && JSON.parse(text).error.code === "no_such_key") return { headers, json: undefined };
      }
    }
    const confirm = request.write ? options.confirm : undefined;
    if (confirm !== undefined && !CONFIRMATIONS.includes(confirm)) {
      throw new TypeError(`confirm must be one of ${CONFIRMATIONS.join(", ")}`);
    }
    if (options[URGENT] && this.#outages.isKnown) await this.#failUnlessRecovered();
    const wantsKey = request.write && (options.idempotencyKey ?? null) === null && this.#options.idempotency !== false;
    const own = wantsKey ? this.#keys.take() : undefined;
    const call = { ...request, body, confirm, headers: this.#headers(request, options, own?.key), inDoubt: false };
    call.isUrgent = options[URGENT];
    call.outage = request.write ? options[OUTAGE] : undefined;
    call.storePercent = options[STORE_PERCENT];
    call.acceptIncomplete = options[ACCEPT_INCOMPLETE] ?? this.#options.acceptIncomplete;
    if (fresh) call.headers.set(FRESH_HEADER, fresh);
    try {
      const response = await this.#retry(call, options).catch((error) => this.#awaitSlowBroker(call, options, error));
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

  async #failUnlessRecovered() {
    const probeAll = () => Promise.all(this.#urls.map((url) => this.#checkHealth(url, PROBE_TIMEOUT_MS)));
    if (await this.#outages.hasEnded(probeAll)) return;
    const cause = this.#outages.error;
    throw new DayflyError("unreachable", `no replica is responding, so nothing was sent (${cause?.message})`, {
      cause,
    });
  }

  #checkHealth(url, limitMs, signal) {
    return this.#attempt(url, { path: "/healthz", headers: this.#headers({}, {}) }, limitMs, 0, signal);
  }

  /**
   * Makes one long attempt after an urgent call has used up its default deadline at a replica that
   * is running. That replica responds as soon as the broker does, or turns out to be down.
   */
  async #awaitSlowBroker(call, options, error) {
    const hasOwnDeadline = (options.deadlineMs ?? this.#options.deadlineMs) !== undefined;
    const waitsForBroker = call.isUrgent && (call.outage || call.headers.get(FRESH_HEADER) === "best-effort");
    const mayRepeat = !call.inDoubt || call.headers.has("idempotency-key");
    if (call.timedOutAt === undefined || hasOwnDeadline || !waitsForBroker || !mayRepeat) throw error;
    if (!(await this.#isRunning(this.#urls[call.timedOutAt], options.signal))) throw error;
    this.#current = call.timedOutAt;
    call.isLastAttempt = true;
    return this.#retry(call, { ...options, deadlineMs: SLOW_BROKER_MS });
  }

  async #isRunning(url, signal) {
    if (this.#local) return this.#local.timeLeftMs() > LAST_ATTEMPT_MS;
    const { error, retry } = await this.#checkHealth(url, HEALTH_CHECK_MS, signal);
    // The response need not be JSON.
    return !error || (!retry && error.status !== undefined);
  }

  /** Sets `request.inDoubt` once some attempt at a write may have been applied. */
  async #retry(request, options) {
    const { signal, deadlineMs, onRetry, ...defaults } = this.withDefaults(options);
    const timeoutMs = request.isLastAttempt ? (this.#options.timeoutMs ?? deadlineMs) : defaults.timeoutMs;
    // A watch may continue in a function's next invocation.
    let functionEnd =
      timing.now() + (this.#local && !request.stream && !request.poll ? this.#local.timeLeftMs() : Infinity);
    let end = Math.min(timing.now() + deadlineMs, functionEnd);
    const left = () => end - timing.now();
    const { headers, poll } = request;
    /** @type {import("./loss.js").Get} */
    const get = (url, path, own, maxMs, seconds = 0) => {
      const limitMs = Math.max(1, Math.min(timeoutMs, left(), maxMs));
      const read = { path, admin: true, headers: this.#headers({ headers: own }, options) };
      return this.#get(url, read, limitMs, seconds, signal);
    };
    let error, finding;
    let waiver = new Waiver();
    // The URLs that have held this best-effort read. Holding it again would only waste time.
    const held = headers.get(FRESH_HEADER) === "best-effort" ? new Set() : undefined;
    for (let tries = 1, index = this.#current; ; tries++) {
      if (request.stream || request.until || poll) await this.#authorizeWithRetries(headers, left, signal, onRetry);
      else await this.#authorize(headers, left(), signal);
      const url = this.#urls[index];
      if (held?.has(url)) headers.delete(FRESH_HEADER);
      else if (held) headers.set(FRESH_HEADER, "best-effort");
      // Another call may have removed lost writes from the session meanwhile.
      const after = this.#attachSession(request);
      // A replica that lacks the session's writes would open the stream and stay silent. A local
      // client may read everything, so it probes the watched path, which is cheaper.
      const probed = this.#local && request.path;
      /** @type {any} */
      let result = request.stream && after ? await probe(get, url, after, Infinity, probed) : undefined;
      const limitMs = Math.max(1, Math.min(timeoutMs, left()));
      let hasWaited = false;
      if (poll) {
        const seconds = Math.min(POLL_SECONDS_MAX, poll.holdSeconds);
        result = await this.#attempt(url, request, seconds ? poll.limitMs : limitMs, seconds, signal);
      } else if (!result?.retry) {
        const isInQuestion = after && finding !== "present" && !request.stream;
        const seconds = waitSeconds(limitMs, isInQuestion || options[URGENT]);
        // A fresh read ignores `prefer: wait`.
        hasWaited = seconds > 0 && !headers.has(FRESH_HEADER);
        result = await this.#attempt(url, request, limitMs, seconds, signal);
      }
      request.inDoubt ||= request.write && (!result.error || result.inDoubt);
      request.timedOutAt = result.error?.code === "timeout" ? index : undefined;
      if (!result.error) {
        this.#losses.dismiss(after);
        const header = (/** @type {string} */ name) => result.headers.get(name) ?? "";
        if (request.write) this.session._join(header("dayfly-context"), header("dayfly-replica"));
        return { ...result, index };
      }
      // If the deadline cut this attempt short, keep the previous error, which is more informative.
      if (!error || result.error.code !== "timeout" || limitMs === timeoutMs) error = result.error;
      const { inDoubt } = request;
      const timeLeft = result.headers?.get("dayfly-time-left-ms");
      if (timeLeft && !request.stream && !poll) {
        functionEnd = timing.now() + Number(timeLeft);
        end = Math.min(end, functionEnd + LAST_ATTEMPT_MS);
      }
      // Never drop a caller-supplied key: an earlier call may already have used it.
      if (error.code === "needs_upgrade" && headers.has("idempotency-key") && !inDoubt && !options.idempotencyKey) {
        headers.delete("idempotency-key");
        continue;
      }
      if (error.code === "confirm_forbidden" && options[URGENT] && request.confirm) {
        request.confirm = undefined;
        request.outage &&= "fail";
        continue;
      }
      // A watch reconnects just as its token expires, when the callback may still return the old
      // one.
      const mayRenew = request.isResumed && error.status === 401 && typeof this.#options.token === "function";
      if ((!result.retry && !mayRenew) || request.isLastAttempt) break;
      if (held && result.error.code === "not_yet") {
        held.add(url);
        hasWaited ||= deadlineMs - left() >= 1000;
      }
      const isWaivable = request.isUrgent && after && !this.session.opaque && this.#options.lossTimeoutMs !== Infinity;
      if (isWaivable) waiver.record(url, after, result.error.code, hasWaited);
      const mayWaive = isWaivable && waiver.fitsIn(Math.min(timeoutMs, left()));
      const needsCheck =
        after &&
        result.error.code === "not_yet" &&
        !mayWaive &&
        !(isWaivable && held && new Waiver().fitsIn(deadlineMs));
      finding = needsCheck ? await this.#losses.check(get, url, after) : undefined;
      if (finding === "lost") throw new DayflyError("session_lost", LOST, { status: 503 });
      if (finding && finding !== "unknown") request.isSessionAhead = finding === "missing";
      // A proxy may buffer a stream's headers until the first event. Without `last-event-id`, the
      // replica sends an event immediately.
      if (error.code === "timeout") headers.delete("last-event-id");
      this.leave(index);
      index = (index + 1) % this.#urls.length;
      if (inDoubt && !headers.has("idempotency-key")) break;
      if (inDoubt) markRetry(headers);
      if (waiver.attempts === this.#urls.length) {
        const round = waiver;
        waiver = new Waiver();
        if (mayWaive && (await round.isJustified(get))) {
          this.session._waive(round.token);
          index = this.#current = this.#urls.indexOf(round.lagging[0]);
          continue;
        }
      }
      const rounds = tries / this.#urls.length;
      if (options[URGENT] && error.code === "busy" && rounds >= 1) break;
      const waiting = request.until && error.code === "not_yet";
      if (!waiting) onRetry?.(error);
      const longestMs = Math.min(left(), options[URGENT] ? URGENT_BACKOFF_MAX_MS : Infinity);
      const pauseMs = Number.isInteger(rounds) ? Math.max(0, Math.min(longestMs, backoffMs(waiting ? 1 : rounds))) : 0;
      if (timing.now() + pauseMs + LAST_ATTEMPT_MS > functionEnd) break;
      if (pauseMs > 0) await sleep(pauseMs, signal);
      // Timers may fire a little early. An attempt that the deadline cuts short leaves a write in
      // doubt.
      if (left() < (options[URGENT] ? 100 : 5)) break;
    }
    throw error;
  }

  /** A single attempt that reports every failure in its result. */
  async #get(url, request, limitMs, seconds, signal) {
    try {
      await this.#authorize(request.headers, limitMs, signal);
    } catch (/** @type {any} */ error) {
      return { error };
    }
    return this.#attempt(url, request, limitMs, seconds, signal);
  }

  #sessionToken(/** @type {{admin?: boolean, isUrgent?: boolean}} */ request) {
    if (request.admin || this.#options.session === false) return "";
    return request.isUrgent ? this.session._urgentToken() : this.session._token();
  }

  /** Puts the session's current token into the headers, and returns it; "" if there is none. */
  #attachSession(request) {
    const token = this.#sessionToken(request);
    const opaque = request.write ? this.session.opaque : "";
    const next = { "dayfly-after": token, "dayfly-context": opaque };
    for (const [name, value] of Object.entries(next)) {
      if (value) request.headers.set(name, value);
      else if (request.attached?.[name]) request.headers.delete(name);
    }
    request.attached = next;
    return token;
  }

  #headers(request, options, /** @type {string | false} */ ownKey = false) {
    // The first use of `Headers` makes Node load its HTTP client, which slows down a cold start.
    const headers = this.#local ? new Map() : new Headers(this.#options.headers ?? {});
    const set = (name, value) => value && headers.set(name, value);
    for (const [name, value] of Object.entries(request.headers ?? {})) set(name, value);
    if (request.body !== undefined) set("content-type", "application/json");
    if (!request.write) return headers;
    if ("observed" in options && !(options.observed && typeof options.observed === "string")) {
      throw new TypeError("observed must be a string returned by read(); omit it to remove unconditionally");
    }
    const key = options.idempotencyKey ?? ownKey;
    if (key !== false && !(typeof key === "string" && /^(?! )[ -~]{0,254}[!-~]$/.test(key))) {
      throw new TypeError("idempotencyKey must be false, or 1 to 255 ASCII characters without surrounding spaces");
    }
    set("idempotency-key", key);
    // The caller may be retrying a write with the key from an earlier error.
    if (!ownKey) markRetry(headers);
    set("dayfly-observed", options.observed);
    return headers;
  }

  /**
   * Repeats a failing token callback until the deadline, for example while a device wakes up.
   * @param {Headers} headers
   * @param {() => number} left
   * @param {AbortSignal | undefined} signal
   * @param {((error: DayflyError) => void) | undefined} onRetry
   */
  async #authorizeWithRetries(headers, left, signal, onRetry) {
    for (let tries = 1; ; tries++) {
      try {
        return await this.#authorize(headers, Math.min(left(), TOKEN_TIMEOUT_MS), signal);
      } catch (error) {
        if (error.code !== "no_token") throw error;
        onRetry?.(error);
        await sleep(Math.max(0, Math.min(left(), backoffMs(tries))), signal);
        if (left() < 5) throw error;
      }
    }
  }

  async #authorize(headers, limitMs, signal) {
    let { token, tokenHeader = "authorization" } = this.#options;
    try {
      if (typeof token === "function" && !signal?.aborted) token = await within(limitMs, signal, token());
    } catch (cause) {
      if (isControlFlow(cause)) throw cause;
      if (!signal?.aborted) throw new DayflyError("no_token", `the token callback failed: ${cause}`, { cause });
    }
    if (signal?.aborted) throw aborted(signal);
    if (!token) return;
    // Validate here, because the error thrown by `Headers` would contain the access token.
    if (!/^[!-~]+\s*$/.test(token)) throw new DayflyError("bad_token", "the access token contains invalid characters");
    headers.set(tokenHeader, `Bearer ${token}`);
  }

  /** Returns a response, or `{error, retry, inDoubt}`. The replica may delay it for `seconds`. */
  async #attempt(url, request, limitMs, seconds, signal) {
    const began = timing.now();
    const result = await this.#sendOnce(url, request, limitMs, seconds, signal);
    if (!this.#local && !signal?.aborted) this.#outages.record(url, began, result.error);
    return result;
  }

  async #sendOnce(url, request, limitMs, seconds, signal) {
    const closed = this.#local?.closedError();
    if (closed) return { error: closed, retry: false, inDoubt: false };
    // An embedded engine may lack AbortController.
    const controller = globalThis.AbortController ? new AbortController() : undefined;
    request.headers.set("prefer", preferences(request, seconds));
    /** @type {(base: object) => import("./names.js").Send} */
    const sender = (base) => (path) => this.#exchange(url, { ...base, path }, controller?.signal);
    try {
      const result = sendNamed(request.path, sender(request), sender({ headers: request.headers }));
      return await within(limitMs, signal, result);
    } catch (cause) {
      controller?.abort();
      if (isControlFlow(cause)) throw cause;
      if (signal?.aborted) return { error: aborted(signal), retry: false, inDoubt: true };
      const code = cause instanceof DayflyError ? cause.code : "unreachable";
      const error = new DayflyError(code, `${url}: ${cause?.cause?.message || cause?.message}`, { cause });
      const reason = cause?.cause?.code;
      return { error, retry: true, inDoubt: !NOT_SENT.includes(reason), isDown: reason === "ECONNREFUSED" };
    }
  }

  async #exchange(url, { method = "GET", path, body, ...request }, signal) {
    const fetch = this.#options.fetch ?? globalThis.fetch;
    // With caching enabled, browsers serialize requests for the same URL, so a long poll would
    // block other reads.
    const init = { method, headers: Object.fromEntries(request.headers), body, signal, cache: "no-store" };
    // Following a redirect may turn a write into a read that succeeds.
    const response = await fetch(url + path, { ...init, redirect: "manual" });
    const { ok, status, headers } = response;
    if (ok && request.stream && headers.get("content-type")?.startsWith("text/event-stream")) {
      return { headers, stream: response.body };
    }
    const text = await response.text();
    if (status === 304 && request.headers.has("if-none-match")) return { headers };
    const error = ok && !request.stream ? undefined : errorOf(url, status, text);
    if (error && error.code !== "no_such_key") {
      const failed = status >= 500 && status !== 507;
      const refused = NOT_APPLIED.includes(error.code) || (error.code === "no_replica" && headers.has("retry-after"));
      return { error, headers, retry: failed || status === 429 || status === 408, inDoubt: failed && !refused };
    }
    const acceptIncomplete = request.write || request.admin || request.acceptIncomplete;
    if (headers.get("dayfly-complete") === "false" && !acceptIncomplete) {
      const message = `${url} is still bootstrapping or backfilling the view; set acceptIncomplete to read partial data`;
      return { error: new DayflyError("incomplete", message, { status }), retry: true };
    }
    const stale = freshnessError(url, request.headers, headers);
    if (stale) return { error: stale, retry: false };
    try {
      return { headers, json: error || status === 204 ? undefined : this.parse(text), bytes: text.length };
    } catch {
      return { error: errorOf(url, status, text), retry: false, inDoubt: true };
    }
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

function preferences({ prefer, confirm, outage, storePercent }, /** @type {number} */ wait) {
  const named = Object.entries({ confirm, outage, "store-percent": storePercent, wait });
  const given = named.filter(([, value]) => value !== undefined).map(([name, value]) => `${name}=${value}`);
  return [prefer, ...given].filter(Boolean).join(", ");
}

/** Returns how many seconds a replica may delay its response. */
function waitSeconds(/** @type {number} */ limitMs, /** @type {unknown} */ isBrief) {
  // Half of the limit, to distinguish a waiting replica from a frozen one; but a second if it fits.
  const half = Math.max(Math.floor(limitMs / 2000), limitMs > 1200 ? 1 : 0);
  return isBrief ? Math.min(SESSION_WAIT_SECONDS, half) : Math.min(POLL_SECONDS_MAX, Math.max(1, half));
}

function explain(error, { headers, inDoubt, until, isSessionAhead }) {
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

function baseUrl(url) {
  if (!/^https?:\/\/[^/?#@]+(\/[^?#]*)?$/i.test(url)) {
    throw new TypeError("a URL must begin with http:// or https://, and have no user, query or fragment");
  }
  return new URL(url).href.replace(/\/+$/, "");
}

function backoffMs(rounds) {
  return Math.min(BACKOFF_MAX_MS, BACKOFF_FIRST_MS * 2 ** (rounds - 1)) * (0.5 + Math.random() / 2);
}

/**
 * Marks a retry, so that replicas keep its sequenced key for the full idempotency window instead of
 * a few minutes.
 */
function markRetry(/** @type {Headers | Map<string, string>} */ headers) {
  if (headers.get("idempotency-key")?.startsWith(SEQUENCED)) headers.set("dayfly-retry", "true");
}
