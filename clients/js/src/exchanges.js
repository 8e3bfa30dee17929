// One attempt of a call: sends it, alone or in a group, and classifies the response.

import { DayflyError, errorOf, isControlFlow } from "./error.js";
import { freshnessError } from "./fresh.js";
import { Groups, isGroupable } from "./groups.js";
import { Cancellation, sendHttp } from "./http.js";
import { parse } from "./json.js";
import { LOCAL } from "./local.js";
import { sendNamed } from "./names.js";
import { groupsByDefault, isEdgeRuntime } from "./platform.js";
import { allPreferences } from "./preferences.js";
import { aborted, Deadline } from "./time.js";

/**
 * @typedef {import("./cluster.js").Call} Call
 * @typedef {import("./http.js").Reply} Reply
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

  constructor(options) {
    if (![undefined, true, false].includes(options.grouping)) throw new TypeError("grouping must be true or false");
    const local = options[LOCAL];
    this.#options = options;
    this.#local = local;
    this.#send = (url, request, cancellation) =>
      local ? local.send(request, cancellation) : sendHttp(url, request, cancellation, options.fetch);
    this.#groups = new Groups(this.#send, (text) => parse(text, options), Boolean(local));
  }

  /**
   * Returns `{headers, json}` or `{headers, stream}`, or else `{error, retry, inDoubt}`. The replica
   * may delay its response for `seconds`.
   * @param {string} url
   * @param {Call} call
   * @param {number} limitMs
   * @param {number} seconds
   * @param {AbortSignal | undefined} signal
   * @returns {Promise<any>}
   */
  async send(url, call, limitMs, seconds, signal) {
    const closed = this.#local?.closedError();
    if (closed) return { error: closed, retry: false, inDoubt: false };
    const cancellation = new Cancellation();
    const mayGroup = call.mayGroup && isGroupable(call) && this.#isGrouping();
    // Retries go alone, so that whatever has failed a group cannot fail them too.
    call.mayGroup = false;
    if (!mayGroup) this.#groups.keepOrder(call);
    const deadline = new Deadline(limitMs, signal);
    try {
      if (!mayGroup) return await deadline.race(this.#sendAlone(url, call, seconds, cancellation));
      let alone;
      const sendAlone = () => (alone ??= this.#groups.track(this.#sendAlone(url, call, seconds, cancellation)));
      const reply = await deadline.wait((resolve, reject) => {
        this.#groups.add({ url, call, seconds, cancellation, sendAlone, resolve, reject });
      });
      return reply ? this.#classify(url, call, reply) : await deadline.race(sendAlone());
    } catch (cause) {
      cancellation.cancel();
      if (isControlFlow(cause)) throw cause;
      return signal?.aborted ? { error: aborted(signal), retry: false, inDoubt: true } : noResponse(url, cause);
    } finally {
      deadline.clear();
    }
  }

  #isGrouping() {
    const { grouping } = this.#options;
    if (this.#local) return grouping ?? true;
    return (grouping ?? groupsByDefault()) && !isEdgeRuntime();
  }

  /**
   * @param {string} url
   * @param {Call} call
   * @param {number} seconds
   * @param {Cancellation} cancellation
   */
  #sendAlone(url, call, seconds, cancellation) {
    const { method, headers, body, stream } = call;
    headers.set("prefer", allPreferences(call, seconds));
    /** @type {(request: import("./http.js").Request, as: Call) => Promise<any>} */
    const exchange = async (request, as) => {
      cancellation.check();
      return this.#classify(url, as, await this.#send(url, request, cancellation));
    };
    const get = (/** @type {string} */ path) =>
      exchange({ method: "GET", path, headers }, { method: "GET", path, headers });
    return sendNamed(call.path, (path) => exchange({ method, path, headers, body, stream }, call), get);
  }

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
      return { error: errorOf(url, status, text), retry: false, inDoubt: true };
    }
  }
}

function noResponse(/** @type {string} */ url, /** @type {any} */ cause) {
  const code = cause instanceof DayflyError ? cause.code : "unreachable";
  const reason = cause?.cause?.code;
  const error = new DayflyError(code, `${url}: ${cause?.cause?.message || reason || cause?.message}`, { cause });
  return { error, retry: true, inDoubt: !NOT_SENT.includes(reason), isDown: reason === "ECONNREFUSED" };
}

function failure(/** @type {DayflyError} */ error, /** @type {Reply} */ { status, headers }) {
  const failed = status >= 500 && status !== 507;
  const refused = NOT_APPLIED.includes(error.code) || (error.code === "no_replica" && headers.has("retry-after"));
  return { error, headers, retry: failed || status === 429 || status === 408, inDoubt: failed && !refused };
}
