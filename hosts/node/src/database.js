import { Dayfly as Client } from "../generated/client/src/api/database.js";
import { checkOptions, DayflyError } from "../generated/client/src/base/error.js";
import { LOCAL } from "../generated/client/src/wire/local.js";
import { timing, within } from "../generated/client/src/base/time.js";
import { startDeadline } from "./deadlines.js";
import { cacheHandles } from "./handle-cache.js";
import { createHandler, listen } from "./http.js";
import { awaitStart, createHost, ignoresInvocations, wrapHandler, wrapLambdaHandler } from "./invocations.js";
import { LOCAL_URL, LocalReplica } from "./local.js";
import { onNextTurn, steadyMs } from "./real-time.js";
import { givenSetting, splitOptions } from "./settings.js";
import { warnAboutPileUp, warnAboutSettings } from "./warnings.js";

/** @typedef {import("../index.js").EmbeddedOptions & {[INTERNALS]?: import("./host.js").HostOptions}} Options */

/** The key of an option with which tests replace the broker adapter. */
export const INTERNALS = Symbol("internals");
/** The key of a property that other copies of this package read too. */
export const IS_CLOSING = Symbol.for("dayfly.isClosing");
const START_TIMEOUT_MS = 30_000;
const CLOSE_TIMEOUT_MS = 10_000;
const RETENTION_MAX_SECONDS = 604_800;

Object.assign(timing, { now: steadyMs, startTimer: startDeadline, onNextTurn });

/** A client with its own replica. Its methods are documented in index.d.ts. */
export class Dayfly extends Client {
  #host;
  #local;
  #started;
  #ready;
  #hasScheduling;
  /** @type {Promise<void> | undefined} */
  #closing;

  constructor(/** @type {Options} */ options = {}) {
    const { client, settings, environment, log, scheduling } = splitOptions(options);
    // A constructor cannot reject, so it has no other way to handle an outage.
    if (options.retryStart === undefined) settings.push(["retry-start", "true"]);
    const given = (/** @type {string} */ name) => givenSetting(name, settings, environment);
    // The longer the retention, the fewer steps a jump of the clock takes (wall-clock.js).
    if (!given("broker") && given("data") === ":memory:" && given("retention") === undefined) {
      settings.push(["retention", String(RETENTION_MAX_SECONDS)]);
    }
    const host = createHost(settings, { environment, log, scheduling, ...options[INTERNALS] });
    const local = new LocalReplica(host);
    try {
      super(LOCAL_URL, { ...client, [LOCAL]: local });
    } catch (error) {
      host.leave(0);
      throw error;
    }
    warnAboutSettings(host, given);
    warnAboutPileUp(host);
    cacheHandles(this);
    this.#host = host;
    this.#local = local;
    this.#hasScheduling = scheduling !== undefined;
    this.handler = createHandler(host, "mounted");
    /** @type {Promise<DayflyError | undefined>} */
    this.closed = nextEvent(host, "stopped").then(() => (host.failure ? local.closedError() : undefined));
    this.#started = Promise.race([nextEvent(host, "started"), this.closed]);
    this.#ready = Promise.race([nextEvent(host, "ready"), this.closed]);
  }

  static async connect(/** @type {Options} */ options = {}) {
    const isObject = Object.prototype.toString.call(options) === "[object Object]";
    const db = new Dayfly(isObject ? { ...options, retryStart: options.retryStart ?? false } : options);
    const { deadlineMs = START_TIMEOUT_MS } = options;
    await within(deadlineMs, undefined, awaitStart(db.#host, db.#started)).catch(async () => {
      const message = `the replica did not connect and load its data within ${deadlineMs} ms`;
      const conflict = db.#host.directoryConflict;
      db.#host.leave(0);
      // The replica makes one more attempt to lock the directory, which must not outlast this call.
      if (conflict) await db.closed;
      throw new DayflyError("timeout", [message, conflict].filter(Boolean).join(": "));
    });
    db.#checkOpen();
    return db;
  }

  get [IS_CLOSING]() {
    return this.#closing !== undefined || this.#host.isStopped;
  }

  async ready() {
    await awaitStart(this.#host, this.#ready, Infinity);
    this.#checkOpen();
  }

  invocation(/** @type {import("./invocations.js").Handler} */ handler, options = {}) {
    if (!this.#hasScheduling && ignoresInvocations(this.#host)) {
      throw new TypeError('invocation needs the option scheduling: "invocations", or "continuous" on a server');
    }
    return wrapHandler(this.#host, handler, options);
  }

  lambda(/** @type {import("./invocations.js").Handler} */ handler) {
    return wrapLambdaHandler(this.#host, handler);
  }

  async listen(/** @type {string | number | undefined} */ address = undefined) {
    this.#checkOpen();
    return listen(this.#host, address ?? this.#host.setting("listen") ?? 8080);
  }

  async close(/** @type {{timeoutMs?: number}} */ options = {}) {
    checkOptions(options, ["timeoutMs"]);
    await (this.#closing ??= this.#close(options.timeoutMs ?? CLOSE_TIMEOUT_MS));
  }

  [Symbol.asyncDispose]() {
    return this.close();
  }

  async #close(/** @type {number} */ timeoutMs) {
    const end = steadyMs() + timeoutMs;
    // In an outage the calls do not finish, and the replica needs time to save its data.
    await within(timeoutMs / 2, undefined, this.#local.flushCalls()).catch(() => {});
    if (this.#host.isStopped) return;
    this.#local.close();
    this.#host.leave(Math.max(1, end - steadyMs()));
    const error = await this.closed;
    if (error) throw Object.assign(new DayflyError("unconfirmed", error.message), { outcome: "unknown" });
  }

  #checkOpen() {
    const error = this.#local.closedError();
    if (error) throw error;
  }
}

export const { connect } = Dayfly;

function nextEvent(/** @type {import("./host.js").Host} */ host, /** @type {string} */ name) {
  return new Promise((resolve) => host.once(name, resolve));
}
