import { DayflyError } from "../base/error.js";
import { abortController, sleep, TIMER_MAX_MS } from "../base/time.js";

/** @typedef {import("./subscription.js").Subscription} Subscription */

/** The server's limit for one request. */
const WATCHES_MAX = 1000;
/** Half of nginx's default limit for a request body. */
const PATH_BYTES_MAX = 512 * 1024;
/** The least time from one poll to the next. Changes within it are coalesced. */
const PACE_MS = 25;
/** Larger responses lengthen that time, so that a large, busy value cannot saturate a replica. */
const BYTES_PER_MS = 4096;
/** Responses of servers and gateways without the route. Unknown routes need the admin right. */
const UNSUPPORTED = [403, 404, 405, 413];

/** One connection for many subscriptions: a sequence of long polls of `/v1/watch`. */
export class SharedFeed {
  #transport;
  #onUnsupported;
  /**
   * The most recently changed come last, so that all get a turn if the changes exceed one response.
   * @type {Set<Subscription>}
   */
  #members = new Set();
  /**
   * Timers of each `until`, and of the watches that are connecting.
   * @type {Map<Subscription, ReturnType<typeof setTimeout>>}
   */
  #deadlines = new Map();
  #pathBytes = 0;
  /** @type {string | undefined} */
  #cursor;
  /** @type {DayflyError | undefined} */
  #error;
  /**
   * The current poll.
   * @type {{stop: AbortController, holdSeconds: number, limitMs: number} | undefined}
   */
  #poll;
  #hasNewMembers = false;
  #hasConnected = false;
  #isRunning = false;

  /**
   * @param {import("../calls/transport.js").Transport} transport
   * @param {(members: Subscription[]) => void} onUnsupported
   */
  constructor(transport, onUnsupported) {
    this.#transport = transport;
    this.#onUnsupported = onUnsupported;
  }

  hasRoomFor(/** @type {Subscription} */ { path }) {
    return this.#members.size < WATCHES_MAX && this.#pathBytes + path.length <= PATH_BYTES_MAX;
  }

  add(/** @type {Subscription} */ member) {
    this.#members.add(member);
    this.#pathBytes += member.path.length;
    this.#hasNewMembers = true;
    this.#startDeadline(member);
    // Let a poll that is not held finish. Otherwise a steady flow of new watches would starve all.
    if (this.#poll?.holdSeconds) this.#poll.stop.abort();
    member.onDemand = () => void this.#run();
    void this.#run();
  }

  remove(/** @type {Subscription} */ member) {
    this.#members.delete(member);
    this.#pathBytes -= member.path.length;
    this.#stopDeadline(member);
    if (this.#members.size === 0) this.#poll?.stop.abort();
  }

  /** Polls while any consumer waits, so abandoned watches do not keep a process alive. */
  async #run() {
    if (this.#isRunning) return;
    this.#isRunning = true;
    // The caller may be about to add more watches.
    await Promise.resolve();
    while ([...this.#members].some((member) => member.isWaiting)) {
      const [members, stop, began] = [[...this.#members], abortController(), performance.now()];
      try {
        const bytes = await this.#exchange(members, stop);
        const pauseMs = began + PACE_MS + bytes / BYTES_PER_MS - performance.now();
        if (pauseMs > 0) await sleep(pauseMs, stop.signal);
      } catch (error) {
        if (!stop.signal.aborted) this.#reject(error);
      }
    }
    for (const member of this.#members) this.#stopDeadline(member);
    this.#isRunning = false;
  }

  /** Sends one poll, delivers its changes, and returns the size of the response. */
  async #exchange(/** @type {Subscription[]} */ members, /** @type {AbortController} */ stop) {
    const silenceMs = Math.min(...members.map((member) => member.silenceMs));
    // An immediate response shows new watches that they are connected.
    const holdSeconds = this.#hasNewMembers ? 0 : Math.max(1, Math.floor((silenceMs * 0.75) / 1000));
    const poll = (this.#poll = { stop, holdSeconds, limitMs: Math.max(2000, silenceMs) });
    this.#hasNewMembers = false;
    const body = {
      watches: members.map(({ path, etag }) => ({ path, etag: etag || undefined })),
      cursor: this.#cursor,
    };
    const onRetry = (/** @type {DayflyError} */ error) => {
      poll.holdSeconds = 0;
      this.#report(error);
    };
    const request = { method: "POST", path: "/v1/watch", body, poll, isResumed: this.#hasConnected };
    const { json, bytes = 0 } = await this.#transport.send(request, {
      signal: stop.signal,
      deadlineMs: Infinity,
      onRetry,
    });
    if (!Array.isArray(json?.changes)) throw new DayflyError("bad_answer", "the response to /v1/watch has no changes");
    [this.#cursor, this.#error, this.#hasConnected] = [json.cursor ?? this.#cursor, undefined, true];
    for (const member of members) if (!member.isUntil) this.#stopDeadline(member);
    for (const { index, status, etag, body } of json.changes) {
      const member = members[index];
      if (!this.#members.delete(member)) continue;
      this.#members.add(member);
      if (status === 403) this.#transport.doubtToken();
      if (status === 200) member.deliver(etag, body);
      else member.fail(new DayflyError(body.error.code, body.error.message, { status }));
    }
    return bytes;
  }

  /** Handles a failure that will be retried. Each member has its own callback and deadline. */
  #report(/** @type {DayflyError} */ error) {
    this.#error = error;
    for (const member of this.#members) {
      this.#startDeadline(member);
      try {
        member.onRetry?.(error);
      } catch (thrown) {
        member.fail(thrown);
      }
    }
  }

  /** Handles a failure of the whole request that a retry would not fix. */
  #reject(/** @type {DayflyError} */ error) {
    const members = [...this.#members];
    if (UNSUPPORTED.includes(error.status ?? 0)) return this.#onUnsupported(members);
    // Lost writes are reported to only one call. The others connect again.
    this.#hasNewMembers = true;
    for (const member of error.code === "session_lost" ? members.slice(-1) : members) member.fail(error);
  }

  #startDeadline(/** @type {Subscription} */ member) {
    if (this.#deadlines.has(member) || member.leftMs > TIMER_MAX_MS) return;
    const timer = setTimeout(() => member.expire(this.#error), member.leftMs);
    this.#deadlines.set(member, timer);
  }

  #stopDeadline(/** @type {Subscription} */ member) {
    clearTimeout(this.#deadlines.get(member));
    this.#deadlines.delete(member);
  }
}
