// Supplies a provider's flags: from a watch, from a read, or else their last known definitions. The
// Python client has the same rules in `_flag_source.py`.

import { internals } from "../api/internals.js";
import { DayflyError, isControlFlow } from "../base/error.js";
import { stringify } from "../base/json.js";
import { sleep } from "../base/time.js";
import { URGENT_DEADLINE_MS, urgent } from "../calls/policy.js";
import { FLAG_TYPES } from "./flag-rules.js";

/** The pause between listings while a watch is rejected or cannot cover all flags. */
const POLL_MS = 5000;
/** The same while the database is unreachable. */
const RECOVERY_MS = 1000;
const PAGE_SIZE = 1000;
/** The statuses below 500 with which a gateway reports overload. */
const OVERLOAD_STATUSES = [408, 429];

/**
 * @typedef {"ready" | "stale" | "error"} FlagStatus
 * @typedef {{changed: (names: string[]) => void, status: (status: FlagStatus, message: string) => void}} FlagListener
 */

export class FlagSource {
  #db;
  #prefix;
  #read;
  #listener;
  /** @type {AbortController | undefined} An edge runtime can create one only during a request. */
  #stop;
  /** @type {FlagStatus} */
  #status = "ready";
  /** Requests are numbered, so that a slow one cannot override a later one's status. */
  #requests = 0;
  #statusRequest = 0;
  /** @type {Map<string, string | undefined> | undefined} The text of each flag, by its name. */
  #listed;
  /** @type {Map<string, string | undefined>} The results of the reads since that listing. */
  #lastRead = new Map();
  /** Whether a watch keeps the listing current. */
  #isLive = false;
  /**
   * Once the client has written a flag, the names for which the listing has since agreed with a read.
   * @type {Set<string> | undefined}
   */
  #verified;

  /**
   * @param {import("../../index.js").Dayfly} db
   * @param {string} prefix
   * @param {import("../../index.js").ReadOptions} read
   * @param {FlagListener} listener
   */
  constructor(db, prefix, read, listener) {
    this.#db = db;
    this.#prefix = prefix;
    this.#read = read;
    this.#listener = listener;
  }

  /** Lists the flags and starts to watch. Rejects if the listing fails, but keeps trying. */
  async start(/** @type {boolean} */ mayServeWatch) {
    this.stop();
    const { signal } = (this.#stop = new AbortController());
    if (mayServeWatch) internals(this.#db).transport.writeObservers.add(this.#noteWrite);
    const failure = await this.#list(signal).then(
      (entries) => void (this.#listed = this.#texts(entries)),
      (error) => (signal.aborted ? undefined : error),
    );
    // The SDK itself reports the result of an initialization.
    this.#status = failure ? "error" : "ready";
    void this.#run(mayServeWatch, signal);
    if (failure) throw failure;
  }

  /** Rejects if the server denies access to the flags. An outage shows only in the evaluations. */
  async checkAccess() {
    if (!canSendRequests()) return;
    const options = urgent({ deadlineMs: this.#read.deadlineMs });
    const failure = await this.#sessionless()
      .keyPage({ prefix: this.#prefix, limit: 1 }, options)
      .then(
        () => undefined,
        (error) => (isOutage(error) || isControlFlow(error) ? undefined : error),
      );
    this.#status = failure ? "error" : "ready";
    if (failure) throw failure;
  }

  stop() {
    this.#stop?.abort();
    this.#isLive = false;
    internals(this.#db).transport.writeObservers.delete(this.#noteWrite);
  }

  #noteWrite = (/** @type {string} */ path, /** @type {string} */ body) => {
    const [inPath, inBody] = [encodeURIComponent(this.#prefix), JSON.stringify(this.#prefix).slice(1, -1)];
    if (path.includes(inPath) || body.includes(inBody)) this.#verified = new Set();
  };

  /** Returns a flag's values by their type as JSON text, which is undefined if it does not exist. */
  async get(/** @type {string} */ name) {
    const verified = this.#verified;
    if (this.#isLive && (verified?.has(name) ?? true)) return { text: this.#listed?.get(name), isStale: false };
    const request = ++this.#requests;
    try {
      const keys = FLAG_TYPES.map((type) => ({ type, key: this.#prefix + name }));
      const { values } = await this.#db.read(keys, urgent(this.#read));
      const text = toText(values);
      this.#noteRead(name, text, verified);
      this.#setStatus(request, "ready");
      return { text, isStale: false };
    } catch (error) {
      if (concernsAllFlags(error)) this.#noteFailure(request, error);
      const text = this.#lastRead.has(name) ? this.#lastRead.get(name) : this.#listed?.get(name);
      if (text === undefined) throw error;
      return { text, isStale: true };
    }
  }

  /** @type {(name: string, text: string | undefined, verified: Set<string> | undefined) => void} */
  #noteRead(name, text, verified) {
    const listed = this.#listed?.get(name);
    if (text === listed) this.#lastRead.delete(name);
    else this.#lastRead.set(name, text);
    if (text === listed && text !== undefined) verified?.add(name);
  }

  /** An outage passes by itself. A rejection needs an operator, so it is an error even with known flags. */
  #noteFailure(/** @type {number} */ request, /** @type {any} */ error) {
    const knowsFlags = this.#listed !== undefined || this.#lastRead.size > 0;
    this.#setStatus(request, isOutage(error) && knowsFlags ? "stale" : "error", error.message);
  }

  #setStatus(/** @type {number} */ request, /** @type {FlagStatus} */ status, message = "") {
    if (request < this.#statusRequest) return;
    this.#statusRequest = request;
    const before = this.#status;
    this.#status = status;
    if (status !== before) this.#listener.status(status, message);
  }

  async #run(/** @type {boolean} */ mayServeWatch, /** @type {AbortSignal} */ signal) {
    for (let hasWarned = false; !signal.aborted;) {
      const failure = await this.#follow(mayServeWatch, signal).catch((error) => error);
      if (signal.aborted || !failure || failure.code === "closed") return;
      this.#isLive = false;
      const isRejected = failure instanceof Error && !isOutage(failure);
      if (isRejected && !hasWarned)
        console.warn(`dayfly: cannot watch feature flags, and will poll: ${failure.message}`);
      hasWarned ||= isRejected;
      const request = ++this.#requests;
      await this.#list(signal).then(
        (entries) => this.#update(request, entries),
        (error) => isShutdown(error) || this.#noteFailure(request, error),
      );
      await sleep(isOutage(failure) ? RECOVERY_MS : POLL_MS, signal);
    }
  }

  /** Watches until that fails or ends. Returns true if there are too many flags to watch. */
  async #follow(/** @type {boolean} */ mayServeWatch, /** @type {AbortSignal} */ signal) {
    const options = { signal, deadlineMs: this.#read.deadlineMs ?? URGENT_DEADLINE_MS };
    for await (const { values, next } of this.#sessionless().watch(
      { prefix: this.#prefix, limit: PAGE_SIZE },
      options,
    )) {
      if (next) return true;
      this.#isLive = mayServeWatch;
      this.#update(++this.#requests, values);
    }
    // The provider or the database was closed.
    if (!signal.aborted) this.#isLive = false;
    return false;
  }

  /** A loss is reported once per session, and the application must be the one to see it. */
  #sessionless() {
    return internals(this.#db).withoutSession();
  }

  #list(/** @type {AbortSignal} */ signal) {
    const options = urgent({ signal, deadlineMs: this.#read.deadlineMs });
    return Array.fromAsync(this.#sessionless().list({ prefix: this.#prefix }, options));
  }

  #update(/** @type {number} */ request, /** @type {import("../../index.js").Entry[]} */ entries) {
    const [before, after] = [this.#listed ?? new Map(), this.#texts(entries)];
    this.#listed = after;
    this.#lastRead.clear();
    this.#setStatus(request, "ready");
    const names = [...new Set([...before.keys(), ...after.keys()])].filter((it) => before.get(it) !== after.get(it));
    if (names.length > 0) this.#listener.changed(names);
  }

  #texts(/** @type {import("../../index.js").Entry[]} */ entries) {
    /** @type {Map<string, unknown[]>} */
    const flags = new Map();
    for (const { type, key, value } of entries) {
      const [name, at] = [key.slice(this.#prefix.length), FLAG_TYPES.findIndex((it) => it === type)];
      if (at >= 0) flags.set(name, Object.assign(flags.get(name) ?? [], { [at]: value }));
    }
    return new Map(Array.from(flags, ([name, values]) => [name, toText(values)]));
  }
}

/** Encodes the values of a flag's keys, which are in the order of `FLAG_TYPES`. */
function toText(/** @type {unknown[]} */ values) {
  const existing = FLAG_TYPES.map((type, at) => [type, values[at]]).filter(([, value]) => value !== undefined);
  return existing.length > 0 ? stringify(Object.fromEntries(existing)) : undefined;
}

/** Returns false in the global scope of an edge runtime, which allows no I/O. */
function canSendRequests() {
  try {
    return Boolean(new AbortController());
  } catch {
    return false;
  }
}

/** Returns false for an error that is due to one flag's name or size, or to the caller. */
function concernsAllFlags(/** @type {unknown} */ error) {
  return error instanceof DayflyError && !isShutdown(error) && !["bad_key", "answer_too_large"].includes(error.code);
}

function isShutdown(/** @type {any} */ error) {
  return ["aborted", "closed"].includes(error?.code);
}

/** Returns whether the database is unreachable or failing, as opposed to rejecting the request. */
function isOutage(/** @type {unknown} */ error) {
  if (!(error instanceof DayflyError) || isShutdown(error)) return false;
  // The client itself raises these, so their status does not describe them.
  if (error.code === "incomplete") return true;
  if (["no_token", "bad_token"].includes(error.code)) return false;
  const status = error.status ?? 500;
  return status >= 500 || OVERLOAD_STATUSES.includes(status);
}
