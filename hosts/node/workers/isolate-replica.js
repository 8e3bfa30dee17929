import { env, waitUntil } from "cloudflare:workers";
import { finalReply } from "./failures.js";
import { Host } from "./host.js";
import { freeBytes } from "./isolate-memory.js";
import { LOADING_READ, trustedCall } from "./messages.js";
import { realNow, startTimer } from "./real-time.js";
import { s3Error } from "./s3.js";
import { WorkerSettings } from "./settings.js";

/**
 * @typedef {import("./messages.js").Call} Call
 * @typedef {import("./messages.js").Reply} Reply
 * @typedef {{reply?: Reply, wake: () => void}} Waiter A read that waits for the log.
 */

/** Each waiter polls this often, since the newest one may have ended with its request. */
const SPARE_POLL_MS = 250;
/** A read goes to the home after this time. `waitUntil` allows 30 s. */
const WAIT_MAX_MS = 20_000;
/** A start loads the whole database, and meanwhile the home can serve the reads. */
const RESTART_AFTER_MS = 10_000;
/** A database that was too large is measured again after this time. */
const TOO_LARGE_MS = 600_000;
/** The log's own retries are over within this time. */
const OVERLOAD_MS = 1000;
/** A replica takes at most this much memory, and that much for each byte of its store. */
const [BASE_BYTES, BYTES_PER_BYTE] = [8e6, 1.6];
const SERVED_STATUSES = [200, 304, 404];

/**
 * A replica that only reads the home's log. All I/O belongs to some request and ends with it, so
 * the replica runs only while a read is waiting, and each of those can poll for all of them.
 */
export class IsolateReplica {
  /** @type {import("./host.js").HostOptions} */
  #options;
  #home;
  /** @type {Host | undefined} */
  #host;
  #startAt = 0;
  #overloadedUntil = 0;
  #hasWarned = false;
  /** @type {Waiter[]} The newest comes last. */
  #waiters = [];

  constructor(/** @type {() => import("./home.js").DayflyHome} */ home) {
    this.#home = home;
    this.#options = {
      settings: new WorkerSettings(env),
      overrides: { DAYFLY_TRIGGER_HOSTS: "" },
      role: "reader",
      accessLog: (request) => this.#readLog(request),
      // The newest request has the most time and subrequests left.
      onWork: () => this.#waiters.at(-1)?.wake(),
      keepRank: () => 1,
      onRelease: () => this.#giveUp(),
    };
  }

  async #readLog(/** @type {import("./s3.js").LogRequest} */ { method, url, headers }) {
    if (method !== "GET") return s3Error(403, "AccessDenied", "an isolate replica only reads");
    if (realNow() < this.#overloadedUntil) throw new Error("the home must not be asked again yet");
    try {
      return await this.#home().readLog(url, headers);
    } catch (error) {
      if (finalReply(error)) this.#overloadedUntil = realNow() + OVERLOAD_MS;
      throw error;
    }
  }

  async #startIfFits() {
    const { status, body } = await this.#home().request(trustedCall("GET", "/v1/status"));
    if (status !== 200) return;
    const { usage } = /** @type {any} */ (await new Response(body).json());
    if (BASE_BYTES + BYTES_PER_BYTE * (usage.data + usage.caller_keys) > freeBytes()) return this.#giveUp();
    this.#host = new Host(this.#options);
    await this.#request(this.#host, LOADING_READ);
  }

  #giveUp() {
    this.#startAt = realNow() + TOO_LARGE_MS;
    if (!this.#hasWarned) console.warn("dayfly: this isolate has no memory for a replica, so its reads go to the home");
    this.#hasWarned = true;
  }

  /** Returns the response to a read, or undefined if the home must serve it. */
  async read(/** @type {Call} */ call) {
    const host = this.#host;
    if (!host || host.failure) {
      if (realNow() < Math.max(this.#startAt, (host?.failure?.at ?? 0) + RESTART_AFTER_MS)) return undefined;
      this.#startAt = realNow() + RESTART_AFTER_MS;
      // The read at the home reports any error.
      return void waitUntil(this.#startIfFits().catch(() => {}));
    }
    if (!host.isReady) return void this.#request(host, LOADING_READ);
    // Only the home holds long polls.
    const reply = await this.#request(host, { ...call, headers: call.headers.replace(/^prefer: .*\n/m, "") });
    return reply && SERVED_STATUSES.includes(reply.status) ? reply : undefined;
  }

  #request(/** @type {Host} */ host, /** @type {Call} */ call) {
    /** @type {Waiter} */
    const waiter = { wake() {} };
    const immediate = host.request(call, (reply) => {
      waiter.reply = reply;
      waiter.wake();
    });
    if (immediate) return immediate;
    const reply = this.#pollFor(host, waiter);
    // Other reads depend on this one's I/O, even if its client disconnects.
    waitUntil(reply);
    return reply;
  }

  async #pollFor(/** @type {Host} */ host, /** @type {Waiter} */ waiter) {
    const deadline = realNow() + WAIT_MAX_MS;
    this.#waiters.push(waiter);
    while (!waiter.reply && realNow() < deadline) {
      const timeoutMs = host.poll();
      if (!waiter.reply) await sleepUntilWoken(waiter, Math.min(timeoutMs, SPARE_POLL_MS));
    }
    this.#waiters = this.#waiters.filter((other) => other !== waiter && !other.reply);
    this.#waiters.at(-1)?.wake();
    return waiter.reply;
  }
}

/** Returns whether a request is a read that may be stale. */
export function isLocalRead(/** @type {Call} */ { method, target, headers }) {
  const isRead = method === "GET" ? /^\/v1\/(data|keys)\b/.test(target) : method === "POST" && target === "/v1/read";
  return isRead && !/^(dayfly-fresh:|accept:.*event-stream)/im.test(headers) && !isLongPoll(target, headers);
}

function isLongPoll(/** @type {string} */ target, /** @type {string} */ headers) {
  return /[?&]until=/.test(target) || (/^if-none-match:/m.test(headers) && /^prefer:/m.test(headers));
}

/** The timer also keeps the platform from cancelling the request as hung. */
async function sleepUntilWoken(/** @type {Waiter} */ waiter, /** @type {number} */ ms) {
  /** @type {PromiseWithResolvers<void>} */
  const { promise, resolve } = Promise.withResolvers();
  waiter.wake = resolve;
  const cancelTimer = startTimer(resolve, ms);
  await promise;
  cancelTimer();
}
