// Performs the commands of the runtime component (wit/runtime/runtime.wit). It does not decide when
// to poll, because outside a Durable Object a timer ends with the request that started it.

import { waitUntil } from "cloudflare:workers";
import { headerBlock } from "../src/header-block.js";
import { readUpTo } from "./bodies.js";
import { startRuntime } from "./component.js";
import { finalReply, quotaOf } from "./failures.js";
import { addTenant, makeRoom } from "./isolate-memory.js";
import { errorReply, retryableReply } from "./messages.js";
import { Outflow, OutgoingStream } from "./outflow.js";
import { realNow, sleep, startTimer } from "./real-time.js";
import { LOG_ORIGIN } from "./settings.js";

/**
 * @typedef {import("../src/link.js").Runtime} Runtime
 * @typedef {import("./messages.js").Reply} Reply
 * @typedef {import("./s3.js").LogRequest & {id: number, timeoutMs: number, readBytes: number}} Fetch
 *
 * @typedef {object} HostOptions
 * @property {import("./settings.js").WorkerSettings} settings
 * @property {Record<string, string>} overrides Variables that replace those of `settings`.
 * @property {"reader" | "owner" | "only-writer"} role
 * @property {(request: import("./s3.js").LogRequest) => Promise<Reply>} accessLog
 * @property {() => void} onWork Called when a poll has become due, except by `request` and `call`.
 * @property {() => number} keepRank See isolate-memory.js.
 * @property {() => void} onRelease Called when the replica has been dropped for its memory.
 */

/** A larger response would not fit beside a full store. The clients then read the value in pages. */
const RESPONSE_LIMIT = `dayfly-response-max: ${8 << 20}\n`;
const YIELD_BYTES = 128 << 10;

/** Runs one replica until it fails or is released. */
export class Host {
  /** @type {{reason: string, at: number} | undefined} */
  failure;
  /** Whether the replica has loaded the database. */
  isReady = false;
  /** Whether it has suspended, with all its writes stored. */
  isResting = false;
  /** The size of its WebAssembly memories. */
  memoryBytes = 0;
  outflow = new Outflow();
  #measureMemory = () => 0;
  #options;
  /** @type {Runtime | undefined} */
  #runtime;
  /** @type {Map<number, {respond: (reply: Reply) => void, stream?: OutgoingStream}>} */
  #open = new Map();
  /** @type {Map<number, {deadline: number, isForLog: boolean}>} One whose request has ended never settles. */
  #fetches = new Map();
  #lastId = 0;

  constructor(/** @type {HostOptions} */ options) {
    this.#options = options;
    const { settings, overrides, role } = options;
    try {
      const problem = settings.problem();
      if (problem) throw new TypeError(problem);
      const { runtime, memoryBytes } = startRuntime({ ...settings.variables, ...overrides }, role);
      [this.#runtime, this.#measureMemory, this.memoryBytes] = [runtime, memoryBytes, memoryBytes()];
      addTenant(this);
    } catch (/** @type {any} */ error) {
      this.#stop(error.message);
    }
  }

  get hasOpenRequests() {
    return this.#open.size > 0;
  }

  get isAccessingLog() {
    return [...this.#fetches.values()].some(({ isForLog }) => isForLog);
  }

  keepRank() {
    return this.#options.keepRank();
  }

  /** Drops a replica that has nothing to lose. */
  release() {
    this.#drop("the isolate needs its memory");
    this.#options.onRelease();
  }

  /** Calls the component. After a trap its state is undefined, so it is never called again. */
  call(/** @type {(runtime: Runtime) => any} */ action) {
    try {
      return this.#runtime && action(this.#runtime);
    } catch (error) {
      this.#stop(`the replica crashed: ${error}`);
    }
  }

  /**
   * Returns the response, or else passes it to `respond` during a later poll.
   * @param {import("./messages.js").Call} call
   * @param {(reply: Reply) => void} respond
   * @returns {Reply | undefined}
   */
  request({ caller, method, target, headers, body }, respond) {
    const id = (this.#lastId = (this.#lastId + 1) % 2 ** 32);
    const reply = this.call((runtime) => runtime.request(id, caller, method, target, headers + RESPONSE_LIMIT, body));
    if (this.failure) {
      const final = finalReply({ message: this.failure.reason });
      if (final) return final;
      // The reason may quote a setting.
      const reason = caller === "trusted" ? this.failure.reason : "see the Worker's log";
      return retryableReply("no_replica", `the replica is not running: ${reason}`);
    }
    if (reply) return reply;
    this.isResting = false;
    this.#open.set(id, { respond });
  }

  /** Does the work that is due, and returns the milliseconds until the next poll, or Infinity. */
  poll() {
    for (const [id, { deadline }] of this.#fetches) if (deadline <= realNow()) this.#fail(id, "no response in time");
    const { commands = [], timeoutMs = Infinity } = this.call((runtime) => runtime.poll()) ?? {};
    for (const command of commands) if (this.#runtime) this.#perform(command);
    this.#checkMemory();
    const deadlines = Array.from(this.#fetches.values(), ({ deadline }) => deadline);
    // A timer of 0 ms does not advance Cloudflare's clock, so the next deadline might never arrive.
    return Math.max(1, Math.min(timeoutMs, Math.min(...deadlines) - realNow()));
  }

  #checkMemory() {
    const before = this.memoryBytes;
    this.memoryBytes = this.#measureMemory();
    if (this.memoryBytes > before) makeRoom(this.#options.role === "reader" ? undefined : this);
  }

  #perform(/** @type {{tag: string, val: any}} */ { tag, val }) {
    switch (tag) {
      case "respond":
        return this.#finish(val.id)?.respond(val);
      case "open-stream":
        return this.#openStream(val);
      case "write-stream":
        return this.#open.get(val[0])?.stream?.write(val[1]);
      case "close-stream":
        return this.#finish(val)?.stream?.end();
      case "fetch":
        return waitUntil(this.#fetch(val));
      case "read-file":
        return this.#fail(val[0], "a Worker has no files");
      case "log":
        return console[/** @type {"error" | "warn" | "info"} */ (val[0])](`dayfly: ${val[1]}`);
      case "ready":
        return void (this.isReady = true);
      case "suspended":
        return void (this.isResting = val === 0);
      case "started":
        return;
      case "stopped":
        return this.#stop(val ?? "the replica has left");
      default:
        return this.#stop(`the runtime component sent the unsupported command ${tag}`);
    }
  }

  #finish(/** @type {number} */ id) {
    const open = this.#open.get(id);
    this.#open.delete(id);
    return open;
  }

  #openStream(/** @type {Reply & {id: number, body: string}} */ { id, status, headers, body }) {
    const open = this.#open.get(id);
    if (!open) return;
    open.stream = new OutgoingStream(this.outflow, {
      pause: (isPaused) => this.#open.has(id) && this.#report((runtime) => runtime.pauseStream(id, isPaused)),
      cancel: () => this.#open.delete(id) && this.#report((runtime) => runtime.cancel(id)),
    });
    open.stream.write(body);
    open.respond({ status, headers, body: open.stream.readable });
  }

  async #fetch(/** @type {Fetch} */ request) {
    const { id, url, timeoutMs, readBytes } = request;
    const isForLog = url.startsWith(`${LOG_ORIGIN}/`);
    this.#fetches.set(id, { deadline: realNow() + timeoutMs, isForLog });
    try {
      const reply = await (isForLog ? this.#options.accessLog(request) : fetchOutside(request));
      const body = await readUpTo(reply.body, readBytes);
      // The home's storage responds at once, so a copy or a load would otherwise never yield.
      if (isForLog && request.body.length + body.length > YIELD_BYTES) await sleep(1);
      this.#fetches.delete(id);
      const quota = isForLog && request.method === "GET" && quotaOf(reply);
      // A replica that may not read its log would only keep its clients waiting.
      if (quota) return this.#stop(quota);
      this.#report((runtime) => runtime.completeFetch(id, reply.status, reply.headers, body));
    } catch (/** @type {any} */ error) {
      // A webhook's URL may be secret.
      this.#fail(id, String(error.message).replaceAll(url, "the URL"));
    }
  }

  #fail(/** @type {number} */ id, /** @type {string} */ reason) {
    this.#fetches.delete(id);
    this.#report((runtime) => runtime.complete(id, { tag: "failed", val: reason }));
  }

  #report(/** @type {(runtime: Runtime) => unknown} */ action) {
    this.call(action);
    this.#options.onWork();
  }

  #stop(/** @type {string} */ reason) {
    console.error(`dayfly: ${reason}`);
    this.#drop(reason);
  }

  #drop(/** @type {string} */ reason) {
    this.failure = { reason, at: realNow() };
    [this.#runtime, this.#measureMemory, this.memoryBytes] = [undefined, () => 0, 0];
    this.#fetches.clear();
    for (const { respond, stream } of this.#open.values()) {
      if (stream) stream.end();
      else
        respond(
          finalReply({ message: reason }) ?? errorReply(503, "no_replica", "the replica stopped before it responded"),
        );
    }
    this.#open.clear();
  }
}

/** @returns {Promise<Reply>} */
async function fetchOutside(/** @type {Fetch} */ { method, url, headers, body, timeoutMs, readBytes }) {
  // `AbortSignal.timeout` cannot be cancelled, and would delay the hibernation.
  const stop = new AbortController();
  const cancelTimer = startTimer(() => stop.abort(new Error("no response in time")), timeoutMs);
  try {
    const content = method === "GET" ? null : body;
    const response = await fetch(url, { method, headers, body: content, redirect: "manual", signal: stop.signal });
    const head = { status: response.status, headers: headerBlock(response.headers) };
    return { ...head, body: await readUpTo(response.body, readBytes) };
  } finally {
    cancelTimer();
  }
}
