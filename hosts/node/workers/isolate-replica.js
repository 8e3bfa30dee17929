import { env, waitUntil } from "cloudflare:workers";
import { Host } from "./host.js";
import { LOADING_READ } from "./messages.js";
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
const SERVED_STATUSES = [200, 304, 404];

/**
 * A replica that only reads the home's log. All I/O belongs to some request and ends with it, so
 * the replica runs only while a read is waiting, and each of those can poll for all of them.
 */
export class IsolateReplica {
  /** @type {import("./host.js").HostOptions} */
  #options;
  #host;
  /** @type {Waiter[]} The newest comes last. */
  #waiters = [];

  constructor(/** @type {(url: string, headers: [string, string][]) => Promise<Reply>} */ readLog) {
    this.#options = {
      settings: new WorkerSettings(env),
      overrides: { DAYFLY_TRIGGER_HOSTS: "" },
      scheduling: "continuous",
      accessLog: async ({ method, url, headers }) =>
        method === "GET" ? readLog(url, headers) : s3Error(403, "AccessDenied", "an isolate replica only reads"),
      // The newest request has the most time and subrequests left.
      onWork: () => this.#waiters.at(-1)?.wake(),
    };
    this.#host = new Host(this.#options);
  }

  /** Returns the response to a read, or undefined if the home must serve it. */
  async read(/** @type {Call} */ call) {
    if (Date.now() >= (this.#host.failure?.at ?? Infinity) + RESTART_AFTER_MS) this.#host = new Host(this.#options);
    if (!this.#host.isReady) return void this.#request(LOADING_READ);
    // Only the home holds long polls.
    const reply = await this.#request({ ...call, headers: call.headers.replace(/^prefer: .*\n/m, "") });
    return reply && SERVED_STATUSES.includes(reply.status) ? reply : undefined;
  }

  #request(/** @type {Call} */ call) {
    /** @type {Waiter} */
    const waiter = { wake() {} };
    const immediate = this.#host.request(call, (reply) => {
      waiter.reply = reply;
      waiter.wake();
    });
    if (immediate) return immediate;
    const reply = this.#pollFor(waiter);
    // Other reads depend on this one's I/O, even if its client disconnects.
    waitUntil(reply);
    return reply;
  }

  async #pollFor(/** @type {Waiter} */ waiter) {
    const deadline = Date.now() + WAIT_MAX_MS;
    this.#waiters.push(waiter);
    while (!waiter.reply && Date.now() < deadline) {
      const timeoutMs = this.#host.poll();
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
  const timer = setTimeout(resolve, ms);
  await promise;
  clearTimeout(timer);
}
