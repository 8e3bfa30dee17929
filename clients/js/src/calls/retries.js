// Retries and failover: when to resend a call, to which URL, and which error to report.

import { DayflyError } from "../base/error.js";
import { aborted, sleep, timing } from "../base/time.js";
import { LAST_ATTEMPT_MS } from "./cluster.js";
import { FRESH_HEADER } from "./fresh.js";
import { markRetry } from "./keys.js";
import { probe } from "./loss.js";
import { SLOW_BROKER_MS, TURN } from "./policy.js";
import { Waiver } from "./waiver.js";

/**
 * @typedef {import("./cluster.js").Call} Call
 * @typedef {import("./cluster.js").Cluster} Cluster
 *
 * @typedef {object} Attempt
 * @property {string} url
 * @property {import("./cluster.js").Call} call
 * @property {number} began
 * @property {number} seconds
 * @property {AbortSignal} [signal]
 * @property {string} after The session token that it carried.
 * @property {number} limitMs
 * @property {boolean} isCutShort Whether the deadline leaves it less than the timeout.
 * @property {boolean} hasWaited Whether the replica had time to receive the session's writes.
 *
 * @typedef {import("../wire/exchanges.js").Result} Result
 * @typedef {import("../wire/exchanges.js").Failure} Failure
 * @typedef {import("./policy.js").Options} Options
 */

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
/** Starts the message with which a replica rejects a call that must fail in an outage. */
const BROKER_AWAY = "the broker cannot be reached";
const NOT_FRESH = "this replica may lack recent writes";
const TOKEN_ERRORS = ["bad_token", "forbidden"];
/** How often a write is repeated at a replica that has applied it, but could not confirm it. */
const STAYS_MAX = 2;
const LOST = "earlier writes of this session appear to be lost, and the session no longer waits for them";

/** Sends a call until it succeeds or its deadline has passed. Sets `call.inDoubt` as it goes. */
export class Retries {
  #cluster;
  #call;
  #options;
  #limits;
  /** The deadline of the call, and that of the function that runs it. */
  #end;
  #functionEnd;
  /** The index of the URL of the next attempt. */
  #index;
  /** The failed attempts after which the call went on to the next URL, and those after which it stayed. */
  #tries = 0;
  #stays = 0;
  #isStaying = false;
  #hasRenewedToken = false;
  /** @type {Map<string, DayflyError> | undefined} The latest error of each URL. */
  #errors;
  /** @type {any} The error to report. */
  #error;
  /** @type {string | undefined} What the last check for lost writes has found. */
  #finding;
  /** @type {Waiver | undefined} */
  #waiver;
  /** @type {Set<string> | undefined} For a best-effort read, the URLs that have held it in vain. */
  #held;

  constructor(/** @type {Cluster} */ cluster, /** @type {Call} */ call, /** @type {Options} */ options) {
    this.#cluster = cluster;
    this.#call = call;
    this.#options = options;
    this.#limits = cluster.limits(options);
    this.#index = cluster.current;
    const now = timing.now();
    // A watch may continue in a function's next invocation.
    this.#functionEnd = now + (cluster.local && !call.stream && !call.poll ? cluster.local.timeLeftMs() : Infinity);
    this.#end = Math.min(now + this.#limits.deadlineMs - (options[TURN]?.queuedMs ?? 0), this.#functionEnd);
    if (call.headers.get(FRESH_HEADER) === "best-effort") this.#held = new Set();
  }

  /** @returns {Promise<import("../wire/exchanges.js").Success>} */
  async run() {
    for (let isLast = false; ;) {
      const followed = this.#call.ticket?.isBlocked ? await this.#waitInQueue() : undefined;
      if (this.#call.hasPassed) throw aborted(undefined);
      const authorizing = followed ? undefined : this.#authorize();
      if (authorizing) await authorizing;
      const attempt = followed?.attempt ?? this.#prepare();
      const result = this.#checkFreshness(followed?.result ?? (await this.#send(attempt)));
      this.#call.inDoubt ||= this.#call.write && (!result.error || result.inDoubt);
      if (!result.error) return this.#succeed(attempt, result);
      this.#noteFailure(attempt, result);
      if (this.#dropUnsupportedOption() || this.#renewToken()) continue;
      if (isLast || this.#call.hasPassed) throw this.#error;
      const index = this.#index;
      if (await this.#prepareRetry(attempt, result)) continue;
      isLast = await this.#extendForSlowBroker(attempt, result, index);
      if (!isLast) throw result.retry && this.#mayRepeat() ? this.#mostTellingError() : this.#error;
    }
  }

  #leftMs() {
    return this.#end - timing.now();
  }

  #attemptMs(now = timing.now()) {
    return Math.max(1, Math.min(this.#limits.timeoutMs, this.#end - now));
  }

  /**
   * Waits for the earlier calls on the same keys, or sends the call in their group.
   * @returns {Promise<{attempt: Attempt, result: Result} | undefined>}
   */
  async #waitInQueue() {
    const [call, cluster] = [this.#call, this.#cluster];
    const mayFollow = cluster.exchanges.mayGroup(call);
    const authorizing = mayFollow ? this.#authorize() : undefined;
    if (authorizing) await authorizing;
    // The earlier calls may be waiting for a slow broker, and this call must then have time left.
    const latest = Math.min(this.#end + (this.#awaitsSlowBroker() ? SLOW_BROKER_MS : 0), this.#functionEnd);
    const begin = () => {
      this.#end = Math.min(latest, timing.now() + this.#limits.deadlineMs);
      // They may also have failed over.
      if (!this.#error) this.#index = cluster.current;
    };
    while (call.ticket?.isBlocked) {
      /** @type {{attempt?: Attempt, sending?: Promise<Result | undefined>}} */
      const following = {};
      const follow = (/** @type {object} */ group) => {
        begin();
        following.attempt = this.#prepare();
        following.sending = cluster.exchanges.follow(group, following.attempt);
        return following.sending !== undefined;
      };
      await call.ticket.wait(latest - timing.now(), this.#options.signal, mayFollow ? follow : undefined);
      const [attempt, result] = [following.attempt, await following.sending];
      if (!attempt || !result) continue;
      call.mayGroup = false;
      return { attempt, result };
    }
    begin();
    return undefined;
  }

  /** Returns a promise only if a callback supplies the access token. */
  #authorize() {
    const { headers, stream, until, poll } = this.#call;
    if (stream || until || poll) return this.#authorizeWatch();
    const { token } = this.#cluster.options;
    return this.#cluster.authorize(headers, typeof token === "function" ? this.#leftMs() : 0, this.#options.signal);
  }

  /** @returns {Attempt} */
  #prepare() {
    const call = this.#call;
    const url = this.#cluster.urls[this.#index];
    if (this.#held?.has(url)) call.headers.delete(FRESH_HEADER);
    else if (this.#held) call.headers.set(FRESH_HEADER, "best-effort");
    // Another call may have removed lost writes from the session meanwhile.
    const after = this.#cluster.attachSession(call);
    const began = timing.now();
    const attemptMs = this.#attemptMs(began);
    const seconds = this.#holdSeconds(after, attemptMs);
    // A fresh read ignores `prefer: wait`.
    const hasWaited = !call.poll && seconds > 0 && !call.headers.has(FRESH_HEADER);
    const limitMs = call.poll && seconds ? call.poll.limitMs : attemptMs;
    const isCutShort = attemptMs !== this.#limits.timeoutMs;
    return { url, call, began, limitMs, seconds, signal: this.#options.signal, after, hasWaited, isCutShort };
  }

  #send(/** @type {Attempt} */ attempt) {
    return this.#call.stream && attempt.after ? this.#probeAndStream(attempt) : this.#cluster.exchanges.send(attempt);
  }

  /** @returns {Result} */
  #checkFreshness(/** @type {Result} */ result) {
    const { outage, write } = this.#call;
    if (result.error || write || outage !== "fail" || result.headers.get(FRESH_HEADER) !== "false") return result;
    return { error: new DayflyError("no_replica", NOT_FRESH, { status: 503 }), retry: true };
  }

  /** Returns whether the call is repeated with a new token. The user's rights may have changed. */
  #renewToken() {
    const { tokenCache, tokenHeader } = this.#cluster;
    if (!tokenCache || this.#hasRenewedToken || !TOKEN_ERRORS.includes(this.#error.code)) return false;
    tokenCache.doubt(this.#call.headers.get(tokenHeader));
    return (this.#hasRenewedToken = this.#mayRepeat());
  }

  /** Repeats a failing token callback until the deadline, for example while a device wakes up. */
  async #authorizeWatch() {
    const { signal } = this.#options;
    for (let tries = 1; ; tries++) {
      try {
        return await this.#cluster.authorize(this.#call.headers, Math.min(this.#leftMs(), TOKEN_TIMEOUT_MS), signal);
      } catch (/** @type {any} */ error) {
        if (error.code !== "no_token") throw error;
        this.#report(error);
        await sleep(Math.max(0, Math.min(this.#leftMs(), backoffMs(tries))), signal);
        if (this.#leftMs() < 5) throw error;
      }
    }
  }

  /**
   * A replica that lacks the session's writes would open the stream and stay silent.
   * @returns {Promise<Result>}
   */
  async #probeAndStream(/** @type {Attempt} */ attempt) {
    const { url, after, call } = attempt;
    // A local client may read everything, so it probes the watched path, which is cheaper.
    const probed = await probe(this.#getter(), url, after, Infinity, this.#cluster.local && call.path);
    if (!probed.retry && !probed.headers?.has("dayfly-final"))
      return this.#cluster.exchanges.send(Object.assign(attempt, this.#prepare()));
    attempt.hasWaited = false;
    return probed;
  }

  /** Returns how many seconds a replica may delay its response. */
  #holdSeconds(/** @type {string} */ after, /** @type {number} */ limitMs) {
    const { poll, stream, isUrgent, lane, ticket } = this.#call;
    if (poll) return Math.min(POLL_SECONDS_MAX, poll.holdSeconds);
    // Half of the limit, to distinguish a waiting replica from a frozen one, or a second if it
    // fits.
    const half = Math.max(Math.floor(limitMs / 2000), limitMs > 1200 ? 1 : 0);
    // A wait for a counter lease holds up later calls until the replica reports it.
    const isBrief =
      isUrgent || (lane === "lease" && !ticket?.hasLeft) || (after && this.#finding !== "present" && !stream);
    return isBrief ? Math.min(SESSION_WAIT_SECONDS, half) : Math.min(POLL_SECONDS_MAX, Math.max(1, half));
  }

  /** @returns {import("./loss.js").Get} */
  #getter() {
    const [cluster, { signal }] = [this.#cluster, this.#options];
    return async (url, path, own, maxMs, seconds = 0) => {
      const limitMs = Math.max(1, Math.min(this.#attemptMs(), maxMs));
      const headers = cluster.headers(own);
      try {
        await cluster.authorize(headers, limitMs, signal);
      } catch (/** @type {any} */ error) {
        return { error };
      }
      return cluster.attempt(url, { method: "GET", path, admin: true, headers }, limitMs, seconds, signal);
    };
  }

  #succeed(/** @type {Attempt} */ { after }, /** @type {import("../wire/exchanges.js").Success} */ result) {
    const { losses, session } = this.#cluster;
    losses.dismiss(after);
    const { headers } = result;
    if (this.#call.write) session._join(headers.get("dayfly-context") ?? "", headers.get("dayfly-replica") ?? "");
    result.index = this.#index;
    return result;
  }

  #noteFailure(/** @type {Attempt} */ { url, isCutShort }, /** @type {Failure} */ result) {
    const { error } = result;
    // If the deadline cut this attempt short, keep the previous error, which is more informative.
    if (!this.#error || !(isCutShort && error.code === "timeout")) {
      this.#error = error;
      (this.#errors ??= new Map()).set(url, error);
    }
    if (error.code === "no_rights" && this.#call.ticket) this.#cluster.order.leave(this.#call.ticket);
    const timeLeft = result.headers?.get("dayfly-time-left-ms");
    if (timeLeft && !this.#call.stream && !this.#call.poll) {
      this.#functionEnd = timing.now() + Number(timeLeft);
      this.#end = Math.min(this.#end, this.#functionEnd + LAST_ATTEMPT_MS);
    }
  }

  /** Of the URLs' latest errors, prefers `not_yet`, and then any other response to none. */
  #mostTellingError() {
    const errors = [this.#error, ...(this.#errors?.values() ?? [])];
    return errors.find(({ code }) => code === "not_yet") ?? errors.find(({ status }) => status) ?? this.#error;
  }

  /** Returns whether the call now lacks something that the server has rejected. */
  #dropUnsupportedOption() {
    const [call, { code }] = [this.#call, this.#error];
    if (code !== "confirm_forbidden" || !call.isUrgent || !call.confirm) return false;
    call.confirm = undefined;
    call.outage &&= "fail";
    return true;
  }

  /** Moves on to the next URL, and waits if necessary. Returns whether another attempt follows. */
  async #prepareRetry(/** @type {Attempt} */ attempt, /** @type {Failure} */ result) {
    const { headers, inDoubt, isResumed } = this.#call;
    // A watch reconnects just as its token expires, when the callback may still return the old one.
    const mayRenew = isResumed && this.#error.status === 401 && typeof this.#cluster.options.token === "function";
    if (attempt.after && result.error.code === "not_yet" && result.headers?.has("dayfly-final")) {
      this.#cluster.session._discard([attempt.after]);
      throw new DayflyError("session_lost", LOST, { status: 503 });
    }
    if (!result.retry && !mayRenew) return false;
    const mayWaive = await this.#examineSession(attempt, result);
    // A proxy may buffer a stream's headers until the first event. Without `last-event-id`, the
    // replica sends an event immediately.
    if (this.#error.code === "timeout") headers.delete("last-event-id");
    this.#isStaying = this.#shouldStay(result.error.code);
    if (this.#isStaying) this.#stays++;
    else this.#moveOn();
    if (!this.#mayRepeat()) return false;
    if (inDoubt) markRetry(headers);
    return (await this.#finishRound(mayWaive)) || this.#pause();
  }

  /** Another replica may lack an unconfirmed write, and would then apply it a second time. */
  #shouldStay(/** @type {string} */ code) {
    const isApplied = code === "unconfirmed" || (code === "not_yet" && this.#isStaying);
    const hasTime = this.#leftMs() > this.#limits.deadlineMs / 2 || this.#end === Infinity;
    return isApplied && hasTime && this.#mayRepeat() && this.#stays < STAYS_MAX && this.#cluster.urls.length > 1;
  }

  #mayRepeat() {
    return !this.#call.inDoubt || this.#call.headers.has("idempotency-key");
  }

  #moveOn() {
    this.#tries++;
    this.#cluster.leave(this.#index);
    this.#index = (this.#index + 1) % this.#cluster.urls.length;
  }

  /**
   * Finds out whether the session's writes are missing, and throws if they are lost. Returns
   * whether the call may instead proceed without them.
   */
  async #examineSession(/** @type {Attempt} */ { url, after, hasWaited }, /** @type {Failure} */ result) {
    const [{ session, losses, options }, { deadlineMs }, { code }] = [this.#cluster, this.#limits, result.error];
    if (this.#held && code === "not_yet") {
      this.#held.add(url);
      hasWaited ||= deadlineMs - this.#leftMs() >= 1000;
    }
    const isWaivable = this.#call.isUrgent && after && !session.opaque && options.lossTimeoutMs !== Infinity;
    if (isWaivable && !this.#isStaying) (this.#waiver ??= new Waiver()).record(url, after, code, hasWaited);
    const mayWaive = Boolean(isWaivable && this.#waiver?.fitsIn(Math.min(this.#limits.timeoutMs, this.#leftMs())));
    const mayWaiveLater = isWaivable && this.#held && new Waiver().fitsIn(deadlineMs);
    const needsCheck = after && code === "not_yet" && !mayWaive && !mayWaiveLater;
    this.#finding = needsCheck ? await losses.check(this.#getter(), url, after) : undefined;
    if (this.#finding === "lost") throw new DayflyError("session_lost", LOST, { status: 503 });
    if (this.#finding && this.#finding !== "unknown") this.#call.isSessionAhead = this.#finding === "missing";
    return mayWaive;
  }

  /** Once each URL has been tried, returns whether the call stops waiting for the session's writes. */
  async #finishRound(/** @type {boolean} */ mayWaive) {
    const [cluster, round] = [this.#cluster, this.#waiver];
    if (round?.attempts !== cluster.urls.length) return false;
    this.#waiver = undefined;
    if (!mayWaive || !(await round.isJustified(this.#getter()))) return false;
    cluster.session._waive(round.token);
    this.#index = cluster.current = cluster.urls.indexOf(round.lagging[0]);
    return true;
  }

  /** Backs off after each round of the URLs. Returns whether there is time for another attempt. */
  async #pause() {
    const [{ isUrgent, until, outage }, { code, message }] = [this.#call, this.#error];
    const rounds = this.#isStaying ? this.#stays : this.#tries / this.#cluster.urls.length;
    const isOutage = outage === "fail" && code === "no_replica" && message.startsWith(BROKER_AWAY);
    if (isUrgent && (code === "busy" || isOutage) && rounds >= 1) return false;
    const isWaiting = until && code === "not_yet";
    if (!isWaiting) this.#report(this.#error);
    const longestMs = Math.max(0, Math.min(this.#leftMs(), isUrgent ? URGENT_BACKOFF_MAX_MS : Infinity));
    const pauseMs = Number.isInteger(rounds) ? Math.min(longestMs, backoffMs(isWaiting ? 1 : rounds)) : 0;
    if (timing.now() + pauseMs + LAST_ATTEMPT_MS > this.#functionEnd) return false;
    if (pauseMs > 0) await sleep(pauseMs, this.#options.signal);
    // Timers may fire a little early. An attempt that the deadline cuts short leaves a write in
    // doubt.
    return this.#leftMs() >= (isUrgent ? 100 : 5);
  }

  #report(/** @type {DayflyError} */ error) {
    const { onRetry } = this.#limits;
    onRetry?.(error);
  }

  #awaitsSlowBroker() {
    const { isUrgent, outage, headers } = this.#call;
    const hasOwnDeadline = (this.#options.deadlineMs ?? this.#cluster.options.deadlineMs) !== undefined;
    return isUrgent && !hasOwnDeadline && (outage || headers.get(FRESH_HEADER) === "best-effort");
  }

  /**
   * Allows one long attempt after an urgent call has used up its default deadline at a replica that
   * is running. That replica responds as soon as the broker does, or turns out to be down.
   */
  async #extendForSlowBroker(
    /** @type {Attempt} */ { url },
    /** @type {Failure} */ result,
    /** @type {number} */ index,
  ) {
    const cluster = this.#cluster;
    if (result.error.code !== "timeout" || !this.#awaitsSlowBroker() || !this.#mayRepeat()) return false;
    if (!(await cluster.isRunning(url, this.#options.signal))) return false;
    this.#index = cluster.current = index;
    this.#limits.timeoutMs = cluster.options.timeoutMs ?? SLOW_BROKER_MS;
    this.#end = timing.now() + Math.min(SLOW_BROKER_MS, cluster.local?.timeLeftMs() ?? Infinity);
    this.#error = undefined;
    return true;
  }
}

function backoffMs(/** @type {number} */ rounds) {
  return Math.min(BACKOFF_MAX_MS, BACKOFF_FIRST_MS * 2 ** (rounds - 1)) * (0.5 + Math.random() / 2);
}
