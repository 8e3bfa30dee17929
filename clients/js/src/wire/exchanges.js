// One attempt of a call: sends it, alone or in a group, and classifies the response.

import { DayflyError, errorOf, isControlFlow } from "../base/error.js";
import { parse } from "../base/json.js";
import { groupsByDefault, isEdgeRuntime } from "../base/platform.js";
import { aborted, Deadline, timing } from "../base/time.js";
import { freshnessError } from "../calls/fresh.js";
import { groupPath } from "./group-format.js";
import { Groups, isGroupable } from "./groups.js";
import { Cancellation, sendHttp } from "./http.js";
import { LOCAL } from "./local.js";
import { protectName } from "./names.js";
import { allPreferences } from "./preferences.js";

/**
 * @typedef {import("../calls/cluster.js").Call} Call
 * @typedef {import("./group.js").Dispatch} Dispatch
 * @typedef {import("./http.js").Reply} Reply
 *
 * @typedef {object} Success
 * @property {undefined} [error]
 * @property {undefined} [retry]
 * @property {import("./http.js").ReplyHeaders} headers
 * @property {any} [json] Absent for a missing key.
 * @property {any} [stream] A `ReadableStream`, or the part of it that a local replica has.
 * @property {number} [bytes]
 * @property {number} [index] That of the URL that has responded.
 *
 * @typedef {object} Failure
 * @property {DayflyError} error
 * @property {import("./http.js").ReplyHeaders} [headers]
 * @property {boolean} [retry] Whether another attempt may succeed.
 * @property {boolean} [inDoubt] Whether a write may have been applied.
 * @property {boolean} [isDown] Whether the connection was refused.
 *
 * @typedef {Success | Failure} Result
 */

/** Node's error codes for a request that was never sent. Browsers do not expose the cause. */
const NOT_SENT = ["ECONNREFUSED", "ENOTFOUND", "EAI_AGAIN", "UND_ERR_CONNECT_TIMEOUT"];
/** Error codes of 503 responses that guarantee that the write was not applied. */
const NOT_APPLIED = ["not_yet", "busy", "wrong_key", "too_many_waits", "no_rights"];

export class Exchanges {
  #options;
  /** @type {import("./local.js").Local | undefined} */
  #local;
  /** @type {import("./http.js").Send} */
  #send;
  #groups;

  #record;

  /**
   * @param {import("../calls/cluster.js").ClientOptions} options
   * @param {(dispatch: Dispatch, result: Result) => Result} record Sees and returns each result.
   */
  constructor(options, record) {
    this.#record = record;
    if (![undefined, true, false].includes(options.grouping)) throw new TypeError("grouping must be true or false");
    const local = options[LOCAL];
    this.#options = options;
    this.#local = local;
    this.#send = (url, request, cancellation) =>
      local ? local.send(request, cancellation) : sendHttp(url, request, cancellation, options.fetch);
    this.#groups = new Groups(this.#send, (text) => parse(text, options), Boolean(local));
  }

  /** @returns {Promise<Result>} */
  send(/** @type {Dispatch} */ dispatch) {
    const { url, call } = dispatch;
    const mayGroup = this.mayGroup(call) && this.#groups.isSupported(url, groupPath(!call.write, call.write));
    // Retries go alone, so that whatever has failed a group cannot fail them too.
    call.mayGroup = false;
    if (!mayGroup || this.#local?.closedError()) return this.#sendAlone(dispatch, dispatch.limitMs);
    return this.#groups.add(dispatch).then(
      (reply) => (reply ? this.#finish(dispatch, reply) : this.#sendUngrouped(dispatch)),
      (cause) => this.#fail(dispatch, cause),
    );
  }

  /**
   * Sends a call in the group of the earlier calls on its keys, or returns undefined if it must
   * wait for them. The promise resolves to undefined if the call was not applied.
   * @param {object} group
   * @param {Dispatch} dispatch
   * @returns {Promise<Result | undefined> | undefined}
   */
  follow(group, dispatch) {
    return this.#groups.follow(group, dispatch)?.then(
      (reply) => reply && this.#finish(dispatch, reply),
      (cause) => this.#fail(dispatch, cause),
    );
  }

  mayGroup(/** @type {Call} */ call) {
    return Boolean(call.mayGroup) && isGroupable(call) && this.#isGrouping(call);
  }

  #finish(/** @type {Dispatch} */ dispatch, /** @type {Reply} */ reply) {
    return this.#record(dispatch, this.#classify(dispatch.url, dispatch.call, reply));
  }

  /** @returns {Result} */
  #fail(/** @type {Dispatch} */ dispatch, /** @type {unknown} */ cause) {
    const { url, signal } = dispatch;
    if (isControlFlow(cause)) throw cause;
    if (signal?.aborted) return { error: aborted(signal), retry: false, inDoubt: true };
    return this.#record(dispatch, noResponse(url, cause));
  }

  #sendUngrouped(/** @type {Dispatch} */ dispatch) {
    return this.#groups.track(this.#sendAlone(dispatch, dispatch.limitMs - (timing.now() - dispatch.began)));
  }

  /** @returns {Promise<Result>} */
  async #sendAlone(/** @type {Dispatch} */ dispatch, /** @type {number} */ leftMs) {
    const closed = this.#local?.closedError();
    if (closed) return { error: closed, retry: false, inDoubt: false };
    const cancellation = new Cancellation();
    const deadline = new Deadline(Math.max(1, leftMs), dispatch.signal);
    try {
      return this.#record(dispatch, await deadline.race(this.#exchange(dispatch, cancellation)));
    } catch (cause) {
      cancellation.cancel();
      return this.#fail(dispatch, cause);
    } finally {
      deadline.clear();
    }
  }

  /** Without groups, the calls that wait for others on a popular key would build a backlog. */
  #isGrouping(/** @type {Call} */ { isQueued, lingers }) {
    const { grouping } = this.#options;
    if (this.#local) return grouping ?? true;
    return (grouping ?? (isQueued || lingers || groupsByDefault())) && !isEdgeRuntime();
  }

  async #exchange(/** @type {Dispatch} */ { url, call, seconds }, /** @type {Cancellation} */ cancellation) {
    const { method, headers, body, stream, lane } = call;
    headers.set("prefer", allPreferences(call, seconds));
    const request = { method, path: protectName(call.path), headers, body, stream, lane };
    return this.#classify(url, call, await this.#send(url, request, cancellation));
  }

  /** @returns {Result} */
  #classify(/** @type {string} */ url, /** @type {Call} */ call, /** @type {Reply} */ reply) {
    const { status, headers, text = "" } = reply;
    if (reply.stream) return { headers, stream: reply.stream };
    if (status === 304 && call.headers.has("if-none-match")) return { headers };
    const isOk = status >= 200 && status < 300 && !call.stream;
    if (!isOk && reply.json?.error?.code !== "no_such_key") {
      const error = errorOf(url, status, reply.json ? JSON.stringify(reply.json) : text);
      if (error.code !== "no_such_key") return failure(error, reply);
    }
    if (headers.get("dayfly-complete") === "false" && !(call.write || call.admin || call.acceptIncomplete)) {
      const message = `${url} is still bootstrapping or backfilling the view; set acceptIncomplete to read partial data`;
      return { error: new DayflyError("incomplete", message, { status }), retry: true };
    }
    const stale = freshnessError(url, call.headers, headers);
    if (stale) return { error: stale, retry: false };
    try {
      const json = !isOk || status === 204 ? undefined : (reply.json ?? parse(text, this.#options));
      return { headers, json, bytes: text.length };
    } catch {
      return { error: errorOf(url, status, text), retry: true, inDoubt: true };
    }
  }
}

function noResponse(/** @type {string} */ url, /** @type {any} */ cause) {
  const code = cause instanceof DayflyError ? cause.code : "unreachable";
  const reason = cause?.cause?.code;
  const error = new DayflyError(code, `${url}: ${cause?.cause?.message || reason || cause?.message}`, { cause });
  return { error, retry: true, inDoubt: !NOT_SENT.includes(reason), isDown: reason === "ECONNREFUSED" };
}

/** Returns whether an error's status concerns the request itself, so that a retry cannot help. */
function isRejection(/** @type {number} */ status) {
  return (status < 500 || status === 507) && status !== 429 && status !== 408;
}

function failure(/** @type {DayflyError} */ error, /** @type {Reply} */ { status, headers }) {
  const failed = status >= 500 && status !== 507;
  const refused = NOT_APPLIED.includes(error.code) || (error.code === "no_replica" && headers.has("retry-after"));
  const retry = !isRejection(status) && !headers.has("dayfly-final");
  return { error, headers, retry, inDoubt: failed && !refused };
}
