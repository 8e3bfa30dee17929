// Reports invocations to the runtime on a platform that freezes the process between them, such as
// AWS Lambda. The component decides when the replica wakes and suspends.

import { checkOptions } from "../generated/client/src/base/error.js";
import { Host } from "./host.js";
import { nextTurn } from "./real-time.js";
import { givenSetting } from "./settings.js";
import { checkSnapshotIsTaken } from "./snapstart.js";

/** @typedef {(...parameters: any[]) => unknown} Handler */

/** The time granted to a call when the platform's deadline is unknown. It exceeds any long poll. */
const CALL_MS = 120_000;
/** The time granted for starting. Lambda allows 10 s for a function's initialization. */
const START_MS = 8_000;
const INVOCATION_MAX_MS = 900_000;
/** How long before the function's timeout the replica is suspended, so that the handler can end. */
const TIMEOUT_MARGIN_MS = 250;

/**
 * Returns a host that suits the platform.
 * @param {[string, string][]} settings
 * @param {import("./host.js").HostOptions} options
 */
export function createHost(settings, options) {
  const variables = new Map(options.environment);
  const broker = givenSetting("broker", settings, options.environment);
  // The option `env` selects settings, and cannot stop Lambda from freezing the process.
  const isLambda = process.env.AWS_LAMBDA_RUNTIME_API || variables.get("AWS_LAMBDA_RUNTIME_API");
  const isInvoked = isLambda || options.scheduling === "invocations";
  if (!isInvoked || !broker) return new Host(settings, { ...options, scheduling: "continuous" });
  checkSnapshotIsTaken();
  return new InvokedHost(settings, options);
}

/**
 * Wraps a handler so that the replica suspends once, after it, if its process may be frozen.
 * @param {Host} host
 * @param {Handler} handler
 * @param {import("../index.js").InvocationOptions<any[]>} options
 */
export function wrapHandler(host, handler, options) {
  checkOptions(options, ["waitUntil"]);
  const { waitUntil } = options;
  if (typeof handler !== "function") throw new TypeError("invocation takes the function's handler");
  if (waitUntil !== undefined && typeof waitUntil !== "function") throw new TypeError("waitUntil must be a function");
  return async (/** @type {any[]} */ ...parameters) => {
    if (!(host instanceof InvokedHost)) return handler(...parameters);
    // On Lambda, a streaming handler gets the context as its third argument.
    const context = parameters.find((it) => typeof it?.getRemainingTimeInMillis === "function");
    host.beginHandler(context?.getRemainingTimeInMillis() ?? INVOCATION_MAX_MS);
    try {
      return await handler(...parameters);
    } finally {
      const suspended = host.endHandler();
      if (waitUntil) waitUntil(suspended, ...parameters);
      else await suspended;
    }
  };
}

export function wrapLambdaHandler(/** @type {Host} */ host, /** @type {Handler} */ handler) {
  if (typeof handler !== "function") throw new TypeError("lambda takes the function's handler");
  const invoke = wrapHandler(host, handler, {});
  const wrapped = async (/** @type {any[]} */ ...parameters) => {
    if (handler.length > 2 && typeof parameters[2] === "function") {
      throw new TypeError("the handler must return a promise instead of taking a callback");
    }
    return invoke(...parameters);
  };
  // `awslambda.streamifyResponse` marks a handler with symbol properties, which the runtime reads.
  return Object.assign(wrapped, handler);
}

export function mayFreeze(/** @type {Host} */ host) {
  return host instanceof InvokedHost;
}

/** Returns whether the replica stays connected between invocations, which a freeze would break. */
export function ignoresInvocations(/** @type {Host} */ host) {
  return !(host instanceof InvokedHost) && Boolean(host.setting("broker"));
}

/**
 * Waits for a step of the replica's start. In a function, the replica is suspended afterwards.
 * @param {Host} host
 * @param {Promise<unknown>} step
 * @param {number} [limitMs]
 */
export function awaitStart(host, step, limitMs = START_MS) {
  return host instanceof InvokedHost ? host.runCall(step, limitMs) : step;
}

/**
 * A host whose process may be frozen. A wrapped handler is one invocation. Outside a wrapped
 * handler, so is each group of overlapping calls, since any call may be the handler's last.
 */
class InvokedHost extends Host {
  /** The numbers of wrapped handlers that are running, and that wait for the suspend. */
  #running = 0;
  #finishing = 0;
  #hasRunHandler = false;
  #hasWarned = false;
  /** The latest invocation's deadline in Unix milliseconds. */
  #deadline = 0;
  /**
   * The unfinished calls outside wrapped handlers, with their request ids.
   * @type {Set<{id?: number}>}
   */
  #calls = new Set();
  /**
   * Callbacks that wait until the replica is suspended.
   * @type {((value?: unknown) => void)[]}
   */
  #waiting = [];

  /**
   * @param {[string, string][]} settings
   * @param {import("./host.js").HostOptions} options
   */
  constructor(settings, options) {
    super(settings, { ...options, scheduling: "invocations" });
    this.on("suspended", () => this.#release());
    this.on("stopped", () => this.#release());
    this.on("restarted", () => {
      this.#grant(this.#deadline - Date.now());
      if (this.#isIdle()) this.#end();
    });
    this.runCall(new Promise((resolve) => this.once("started", resolve)), START_MS);
  }

  beginHandler(/** @type {number} */ remainingMs) {
    this.#hasRunHandler = true;
    this.#begin(remainingMs - Math.min(TIMEOUT_MARGIN_MS, remainingMs / 4));
    this.#running++;
  }

  /** Resolves once the process may be frozen, or another invocation keeps it running. */
  async endHandler() {
    // Let writes that the handler did not await reach the replica.
    await nextTurn();
    if (this.#running === 1) await this.flushCalls();
    if (--this.#running > 0) return;
    this.#calls.clear();
    this.#finishing++;
    await this.#end();
    this.#finishing--;
  }

  async runCall(/** @type {Promise<unknown>} */ work, /** @type {number} */ remainingMs) {
    if (this.#running > 0) return work;
    const call = this.#beginCall(remainingMs);
    return work.finally(() => this.#endCall(call));
  }

  timeLeftMs() {
    // The replica responds at its deadline, with a better error than the client's timeout.
    return this.#running > 0 ? Math.max(this.#deadline - Date.now(), 0) + TIMEOUT_MARGIN_MS / 2 : Infinity;
  }

  /** @type {Host["readNow"]} */
  readNow(request) {
    return this.#running > 0 ? super.readNow(request) : undefined;
  }

  /** @type {Host["outdatedReads"]} */
  outdatedReads() {
    return this.#running > 0 ? super.outdatedReads() : undefined;
  }

  /** @type {Host["request"]} */
  request(request, responder) {
    const isWatch = request.target.startsWith("/v1/watch") || request.headers.includes("text/event-stream");
    // Background work must not wake a replica that is about to be frozen.
    if (this.#running + this.#finishing > 0 || (isWatch && this.#hasRunHandler)) {
      return super.request(request, responder);
    }
    if (isWatch && !this.#hasWarned) {
      this.#hasWarned = true;
      this.log(
        "warn",
        "an open watch keeps the replica from suspending, unless the handler is wrapped in db.lambda() or db.invocation()",
      );
    }
    const call = this.#beginCall(CALL_MS);
    call.id = super.request(request, {
      respond: (response, isStream) => {
        if (isStream) responder.respond(response, true);
        else this.#endCall(call).then(() => responder.respond(response, false));
      },
      write: (text) => responder.write(text),
      end: () => this.#endCall(call).then(() => responder.end()),
    });
    return call.id;
  }

  cancel(/** @type {number} */ id) {
    super.cancel(id);
    for (const call of this.#calls) if (call.id === id) this.#endCall(call);
  }

  #isIdle() {
    return this.#running === 0 && this.#calls.size === 0;
  }

  #beginCall(/** @type {number} */ remainingMs) {
    /** @type {{id?: number}} */
    const call = {};
    this.#begin(remainingMs);
    this.#calls.add(call);
    return call;
  }

  async #endCall(/** @type {{id?: number}} */ call) {
    if (this.#calls.delete(call) && this.#isIdle()) await this.#end();
  }

  #begin(/** @type {number} */ remainingMs) {
    // The new invocation postpones the suspend, and waits for it instead.
    this.#release();
    this.#grant(this.#running > 0 ? Math.max(remainingMs, this.#deadline - Date.now()) : remainingMs);
  }

  #grant(/** @type {number} */ remainingMs) {
    const ms = Math.floor(Math.min(Math.max(remainingMs, 0), INVOCATION_MAX_MS));
    this.#deadline = Date.now() + ms;
    this.call((runtime) => runtime.beginInvocation(ms));
  }

  async #end() {
    if (this.isStopped) return;
    const suspended = new Promise((resolve) => this.#waiting.push(resolve));
    this.call((runtime) => runtime.endInvocation());
    await suspended;
  }

  #release() {
    for (const resolve of this.#waiting.splice(0)) resolve();
  }
}
