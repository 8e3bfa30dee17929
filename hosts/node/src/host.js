// The event loop around the runtime component, which makes all decisions (wit/runtime/runtime.wit).

import { EventEmitter } from "node:events";
import { resolve } from "node:path";
import { replicaHash } from "../generated/assets.cjs";
import { BrokerAdapter } from "./broker.js";
import { instantiate } from "./component.js";
import { ConnectionPool } from "./connection-pool.js";
import { DirectoryStore, readValue } from "./operations.js";
import { fetchResponse } from "./outbound.js";
import { nextTurn, onNextTurn, startTimer, steadyMs } from "./real-time.js";
import { WallClock } from "./wall-clock.js";

/**
 * @typedef {import("./link.js").Runtime} Runtime
 * @typedef {{status: number, headers: string, body: string}} Response
 * @typedef {{caller: string, method: string, target: string, headers: string, body: Uint8Array}} Request
 *
 * @typedef {object} Responder Receives the response to one request.
 * @property {(response: Response, isStream: boolean) => void} respond
 * @property {(text: string) => void} write Appends to the stream.
 * @property {() => void} end Ends the stream, or reports that no response will come.
 *
 * @typedef {object} HostOptions
 * @property {[string, string][]} [environment]
 * @property {(level: any, message: string) => void} [log]
 * @property {string} [scheduling]
 * @property {string} [transport]
 * @property {typeof BrokerAdapter} [Adapter]
 */

/** A replica that traps again within this time is not restarted. */
const RESTART_INTERVAL_MS = 10_000;
const TIMER_MAX_MS = 2 ** 31 - 1;
const RETENTION_DEFAULT_SECONDS = 7200;
/** How soon the watches of an in-memory database notice that a test has moved the clock. */
const CLOCK_CHECK_MS = 250;
const SETTLE_POLLS_MAX = 100;
/** A read that makes the replica look at the clock. It costs little, because it names no type. */
const EMPTY_READ = { caller: "trusted", method: "GET", target: "/v1/data/-/-", headers: "", body: new Uint8Array() };

/** Runs one replica. Emits `started`, `ready`, `suspended`, `restarted` and `stopped`. */
export class Host extends EventEmitter {
  /**
   * Why the replica stopped, unless it left cleanly.
   * @type {string | undefined}
   */
  failure;
  /** Changes with every call that may change the replica's state. */
  version = 0;
  #settings;
  #options;
  /**
   * Undefined once the replica has stopped.
   * @type {Runtime | undefined}
   */
  #runtime;
  /** @type {BrokerAdapter | undefined} */
  #broker;
  #store;
  /** @type {Map<number, Responder>} */
  #responders = new Map();
  /** @type {Set<AbortController>} */
  #fetches = new Set();
  #pool = new ConnectionPool();
  #clock = new WallClock();
  #cancelTimer = () => {};
  #lastId = 0;
  #restartedAt = -Infinity;
  #isPollScheduled = false;
  /** Whether no caller waits for the start, and would therefore see its failure. */
  #isUnattended;
  #isReady = false;
  #isLeaving = false;
  #isMemoryOnly;
  #logsJson;
  #logLevel;

  /**
   * Throws a `TypeError` if a setting is invalid.
   * @param {[string, string][]} settings
   * @param {HostOptions} options
   */
  constructor(settings, options = {}) {
    super();
    this.#settings = settings;
    this.#options = options;
    this.#start();
    const [data, hasBroker] = [this.setting("data"), Boolean(this.setting("broker"))];
    this.#store = new DirectoryStore(resolve(data ?? ""), hasBroker, (message) => this.log("warn", message));
    this.#isMemoryOnly = !hasBroker && !data;
    this.#logsJson = this.setting("log-format") === "json";
    this.#isUnattended = this.setting("retry-start") === "true";
    this.#logLevel = this.setting("log-level");
    const retentionMs = Number(this.setting("retention") ?? RETENTION_DEFAULT_SECONDS) * 1000;
    if (!hasBroker) this.#clock.divideJumps(retentionMs, () => this.#settle());
  }

  /** Resolves once the writes that the client has made have finished. `LocalReplica` replaces it. */
  flushCalls = nextTurn;

  get isStopped() {
    return this.#runtime === undefined;
  }

  /** Describes the process whose data directory the start is waiting for, if any. */
  get directoryConflict() {
    return this.#store.conflict;
  }

  /** Returns how long a call may take before the platform ends the handler that waits for it. */
  timeLeftMs() {
    return Infinity;
  }

  /** @returns {string | undefined} */
  setting(/** @type {string} */ name) {
    return this.#guard((runtime) => runtime.setting(name));
  }

  /** @returns {string | undefined} Why the API is closed to this kind of caller, if it is. */
  closedReason(/** @type {string} */ caller) {
    return this.#guard((runtime) => runtime.closedReason(caller));
  }

  /** Calls the component, unless it has stopped, and schedules the commands that result. */
  call(/** @type {(runtime: Runtime) => unknown} */ action) {
    this.#guard(action);
    this.#schedulePoll();
  }

  /** Starts a request and returns its id. The responder may be called before this returns. */
  request(/** @type {Request} */ request, /** @type {Responder} */ responder) {
    const [id, runtime] = [this.#nextId(), this.#runtime];
    const response = this.#request(id, request);
    if (response) responder.respond(response, false);
    else if (!runtime || runtime !== this.#runtime) responder.end();
    else {
      this.#responders.set(id, responder);
      this.#schedulePoll();
    }
    return id;
  }

  /** Returns the response to a read, or undefined if the read would have to wait. */
  readNow(/** @type {Request} */ request) {
    const id = this.#nextId();
    const response = this.#request(id, request);
    if (!response) this.call((runtime) => runtime.cancel(id));
    return response;
  }

  /** @returns {bigint | undefined} */
  trackRead(/** @type {string} */ target) {
    return this.#guard((runtime) => runtime.trackRead(target));
  }

  untrackRead(/** @type {bigint} */ id) {
    this.#guard((runtime) => runtime.untrackRead(id));
  }

  /** @returns {BigUint64Array | undefined} */
  outdatedReads() {
    const outdated = this.#guard((runtime) => runtime.outdatedReads());
    if (!outdated) this.#schedulePoll();
    return outdated;
  }

  cancel(/** @type {number} */ id) {
    if (this.#responders.delete(id)) this.call((runtime) => runtime.cancel(id));
  }

  pauseStream(/** @type {number} */ id, /** @type {boolean} */ isPaused) {
    if (this.#responders.has(id)) this.call((runtime) => runtime.pauseStream(id, isPaused));
  }

  leave(/** @type {number} */ timeoutMs) {
    this.#isLeaving = true;
    this.#store.stopWaiting();
    this.call((runtime) => runtime.leave(Math.min(Math.ceil(timeoutMs), TIMER_MAX_MS)));
  }

  log(/** @type {string} */ level, /** @type {string} */ message) {
    if (this.#logLevel === "off" || (this.#logLevel === "error" && level !== "error")) return;
    const { log } = this.#options;
    // An exception of the callback must not interrupt a list of commands.
    if (log) return void Promise.resolve().then(() => log(level, message));
    const record = { timestamp: new Date(), level: level.toUpperCase(), message };
    process.stderr.write(`${this.#logsJson ? JSON.stringify(record) : `dayfly: ${level}: ${message}`}\n`);
  }

  #start() {
    const {
      environment = [],
      scheduling = "continuous",
      transport = "library",
      Adapter = BrokerAdapter,
    } = this.#options;
    const runtime = instantiate(this.#clock);
    const identity = { host: "embedded", componentHash: replicaHash };
    try {
      runtime.start({ ...identity, settings: this.#settings, environment, scheduling, transport });
    } catch (/** @type {any} */ error) {
      throw typeof error.payload === "string" ? new TypeError(error.payload) : error;
    }
    this.#runtime = runtime;
    this.#broker = new Adapter((events) => this.#report(runtime, () => runtime.report(events)));
    this.#schedulePoll();
  }

  /** Reports the result of I/O, unless the instance that requested it is gone. */
  #report(/** @type {Runtime | undefined} */ runtime, /** @type {(runtime: Runtime) => unknown} */ action) {
    if (runtime === this.#runtime) this.call(action);
  }

  #nextId() {
    do this.#lastId = (this.#lastId + 1) % 2 ** 30;
    while (this.#responders.has(this.#lastId));
    return this.#lastId;
  }

  /** @returns {Response | undefined} */
  #request(/** @type {number} */ id, /** @type {Request} */ { caller, method, target, headers, body }) {
    return this.#guard((runtime) => runtime.request(id, caller, method, target, headers, body));
  }

  /** Polls after the I/O that is ready, so that concurrent writes share a frame. */
  #schedulePoll() {
    this.version++;
    if (this.#isPollScheduled || this.isStopped) return;
    this.#isPollScheduled = true;
    onNextTurn(() => this.#poll());
  }

  /** Returns whether more work is due at once. */
  #poll() {
    this.version++;
    this.#isPollScheduled = false;
    const runtime = this.#runtime;
    const { commands = [], timeoutMs } = this.#guard(({ poll }) => poll()) ?? {};
    this.#cancelTimer();
    for (const command of commands) if (runtime === this.#runtime) this.#perform(command);
    if (timeoutMs === undefined || this.isStopped) return false;
    if (timeoutMs === 0) {
      this.#schedulePoll();
      return true;
    }
    const maxMs = this.#isMemoryOnly && this.#responders.size > 0 ? CLOCK_CHECK_MS : TIMER_MAX_MS;
    // An in-memory database has nothing to flush, so it need not be closed.
    const ref = !this.#isMemoryOnly || !this.#isReady || this.#isLeaving;
    this.#cancelTimer = startTimer(() => this.#schedulePoll(), Math.min(timeoutMs, maxMs), ref);
    return false;
  }

  #settle() {
    const id = this.#nextId();
    this.#request(id, EMPTY_READ);
    for (let polls = 0; polls < SETTLE_POLLS_MAX; polls++) if (!this.#poll()) break;
    this.call((runtime) => runtime.cancel(id));
  }

  #perform(/** @type {{tag: string, val: any}} */ { tag, val }) {
    switch (tag) {
      case "broker":
        return this.#broker?.perform(val);
      case "respond":
        return this.#finish(val.id)?.respond(val, false);
      case "open-stream":
        return this.#responders.get(val.id)?.respond(val, true);
      case "write-stream":
        return this.#responders.get(val[0])?.write(val[1]);
      case "close-stream":
        return this.#finish(val)?.end();
      case "fetch":
        return this.#fetch(val);
      case "read-file":
        return this.#complete(val[0], readValue(val[1]));
      case "store-list":
        return this.#complete(val, this.#store.list());
      case "store-list-in":
        return this.#complete(val[0], this.#store.listIn(val[1]));
      case "store-get":
        return this.#complete(val[0], this.#store.get(val[1]));
      case "store-put":
        return this.#complete(val[0], this.#store.put(val[1], val[2]));
      case "store-append":
        return this.#complete(val[0], this.#store.append(val[1], val[2]));
      case "store-rename":
        return this.#complete(val[0], this.#store.rename(val[1], val[2]));
      case "store-delete":
        return this.#complete(val[0], this.#store.delete(val[1]));
      case "log":
        return this.log(val[0], val[1]);
      case "ready":
        this.#isReady = true;
        return this.emit(tag);
      case "started":
        this.#isUnattended = true;
        return this.emit(tag, val);
      case "suspended":
        return this.emit(tag, val);
      case "stopped":
        return this.#stop(val);
      default:
        return this.#stop(`the runtime component sent the unknown command ${tag}`);
    }
  }

  #finish(/** @type {number} */ id) {
    const responder = this.#responders.get(id);
    this.#responders.delete(id);
    return responder;
  }

  async #fetch(/** @type {import("./outbound.js").Request & {id: number}} */ { id, ...request }) {
    const [runtime, stop] = [this.#runtime, new AbortController()];
    const variables = { ...process.env, ...Object.fromEntries(this.#options.environment ?? []) };
    const policy = { variables, caFile: this.setting("ca-file"), pool: this.#pool };
    this.#fetches.add(stop);
    try {
      const { status, headers, body } = await fetchResponse(request, policy, stop);
      this.#report(runtime, ({ completeFetch }) => completeFetch(id, status, headers, body));
    } catch (/** @type {any} */ error) {
      this.#report(runtime, ({ complete }) => complete(id, { tag: "failed", val: error.message }));
    } finally {
      this.#fetches.delete(stop);
    }
  }

  async #complete(/** @type {number} */ id, /** @type {Promise<import("./operations.js").Outcome>} */ operation) {
    const runtime = this.#runtime;
    const outcome = await operation.catch((error) => ({ tag: "failed", val: String(error.message) }));
    this.#report(runtime, ({ complete }) => complete(id, outcome));
  }

  /** Calls the component. After a trap its state is undefined, so it is never called again. */
  #guard(/** @type {(runtime: Runtime) => any} */ action) {
    try {
      if (this.#runtime) this.#clock.catchUp();
      return this.#runtime && action(this.#runtime);
    } catch (error) {
      this.#recover(`the replica crashed: ${error}`);
    }
  }

  #recover(/** @type {string} */ failure) {
    const isRepeated = steadyMs() - this.#restartedAt < RESTART_INTERVAL_MS;
    // A restarted in-memory database would silently be empty.
    if (this.#isMemoryOnly || this.#isLeaving || isRepeated) return this.#stop(failure);
    this.#restartedAt = steadyMs();
    this.log("error", `${failure}; restarting it`);
    this.#release();
    try {
      this.#start();
    } catch (error) {
      return this.#stop(`${failure}, and could not be restarted: ${error}`);
    }
    this.emit("restarted");
  }

  #stop(/** @type {string | undefined} */ failure) {
    this.failure = failure;
    // `connect` and `close` report their own failures, but nothing may be waiting for this one.
    if (failure && this.#isUnattended && !this.#isLeaving) this.log("error", `stopped permanently: ${failure}`);
    this.#release();
    this.#store.close();
    this.emit("stopped", failure);
  }

  #release() {
    this.#runtime = undefined;
    this.#cancelTimer();
    this.#broker?.destroy();
    this.#broker = undefined;
    for (const stop of this.#fetches) stop.abort();
    this.#pool.clear();
    for (const id of this.#responders.keys()) this.#finish(id)?.end();
  }
}
