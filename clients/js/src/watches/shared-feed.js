import { DayflyError } from "../base/error.js";
import { sleep, TIMER_MAX_MS } from "../base/time.js";
import { events } from "./events.js";
import { SILENCE_MS } from "./subscription.js";

/**
 * @typedef {import("./subscription.js").Subscription} Subscription
 * @typedef {{index: number, status: number, etag: string, body: any}} Change
 */

/** The server's limit for one request. */
const WATCHES_MAX = 1000;
/** Half of nginx's default limit for a request body. */
const PATH_BYTES_MAX = 512 * 1024;
/** The least time from one poll to the next. Changes within it are coalesced. */
const PACE_MS = 25;
/** Larger responses lengthen that time, so that a large, busy value cannot saturate a replica. */
const BYTES_PER_MS = 4096;
/** After a larger response, the feed keeps polling, since only polls are paced. */
const EVENT_LENGTH_MAX = 16 << 10;
/** How often a stream checks that it has started, and that a consumer is waiting. */
const STREAM_CHECK_MS = 2000;
/** Responses of servers and gateways without the route. Unknown routes need the admin right. */
const UNSUPPORTED = [403, 404, 405, 413];

/** One connection for many subscriptions: long polls of `/v1/watch`, and streams between them. */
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
  /** False once a server or a proxy has failed to stream. */
  #canStream = true;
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
    while (this.#isAwaited()) {
      const [stop, began] = [new AbortController(), performance.now()];
      try {
        const { bytes, hasChanges } = await this.#exchange([...this.#members], stop);
        const pauseMs = began + PACE_MS + bytes / BYTES_PER_MS - performance.now();
        if (pauseMs > 0) await sleep(pauseMs, stop.signal);
        if (hasChanges && bytes < EVENT_LENGTH_MAX && this.#mayStream()) await this.#stream([...this.#members]);
      } catch (error) {
        if (!stop.signal.aborted) this.#reject(error);
      }
    }
    for (const member of this.#members) this.#stopDeadline(member);
    this.#isRunning = false;
  }

  #isAwaited() {
    return [...this.#members].some((member) => member.isWaiting);
  }

  /** A stream reveals a frozen replica only after the default silence. */
  #mayStream() {
    if (!this.#canStream || this.#hasNewMembers) return false;
    return [...this.#members].every(({ silenceMs }) => silenceMs >= SILENCE_MS);
  }

  #body(/** @type {Subscription[]} */ members) {
    return { watches: members.map(({ path, etag }) => ({ path, etag: etag || undefined })), cursor: this.#cursor };
  }

  /** Sends one poll, and delivers its changes. */
  async #exchange(/** @type {Subscription[]} */ members, /** @type {AbortController} */ stop) {
    const silenceMs = Math.min(...members.map((member) => member.silenceMs));
    // An immediate response shows new watches that they are connected.
    const holdSeconds = this.#hasNewMembers ? 0 : Math.max(1, Math.floor((silenceMs * 0.75) / 1000));
    const poll = (this.#poll = { stop, holdSeconds, limitMs: Math.max(2000, silenceMs) });
    this.#hasNewMembers = false;
    const body = this.#body(members);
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
    [this.#error, this.#hasConnected] = [undefined, true];
    for (const member of members) if (!member.isUntil) this.#stopDeadline(member);
    this.#deliver(members, json);
    // A poll that is not held reports the first values of new watches, which are not changes.
    return { bytes, hasChanges: holdSeconds > 0 && json.changes.length > 0 };
  }

  /** Reads one event stream. The poll that follows it reports any error, and fails over. */
  async #stream(/** @type {Subscription[]} */ members) {
    const [stop, began] = [new AbortController(), performance.now()];
    this.#poll = { stop, holdSeconds: Infinity, limitMs: Infinity };
    let hasStarted = false;
    const check = setInterval(() => {
      // A proxy may buffer the stream.
      this.#canStream = hasStarted;
      if (!hasStarted || !this.#isAwaited()) stop.abort();
    }, STREAM_CHECK_MS);
    try {
      // The previous poll has waited for the session's writes.
      const [body, headers] = [this.#body(members), { accept: "text/event-stream" }];
      const request = { method: "POST", path: "/v1/watch", body, headers, stream: true, admin: true };
      const { stream, index = 0 } = await this.#transport.send(request, { signal: stop.signal, onRetry: rethrow });
      let listed = new Set();
      for await (const { data } of events(stream, SILENCE_MS, stop.signal, () =>
        this.#transport.cluster.leave(index),
      )) {
        hasStarted = true;
        const event = this.#transport.parse(data);
        this.#deliver(members, event);
        // Each event has all changes since the request. A watch that is no longer listed has
        // returned to the value that it had then, which only a new request delivers.
        const earlier = listed;
        listed = new Set(event.changes.map((/** @type {Change} */ { index }) => index));
        if (event.more || !earlier.isSubsetOf(listed)) return;
      }
    } catch {
      // For example, a server without such streams has sent an ordinary response.
    } finally {
      clearInterval(check);
    }
    // Lambda ends a stream with its first event.
    if (!stop.signal.aborted && performance.now() - began < STREAM_CHECK_MS) this.#canStream = false;
  }

  #deliver(/** @type {Subscription[]} */ members, /** @type {{changes: Change[], cursor?: string}} */ response) {
    this.#cursor = response.cursor ?? this.#cursor;
    for (const { index, status, etag, body } of response.changes) {
      const member = members[index];
      if (!this.#members.delete(member)) continue;
      this.#members.add(member);
      if (status === 403) this.#transport.cluster.tokenCache?.doubt();
      if (status === 200) member.deliver(etag, body);
      else member.fail(new DayflyError(body.error.code, body.error.message, { status }));
    }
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

function rethrow(/** @type {unknown} */ error) {
  throw error;
}
