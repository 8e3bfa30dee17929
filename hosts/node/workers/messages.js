// Requests and responses as plain objects, which both the runtime and Cloudflare's RPC accept.

import { headerBlock, headersIn } from "../src/header-block.js";

/**
 * @typedef {object} Call
 * @property {"trusted" | "network"} caller
 * @property {string} method
 * @property {string} target The path and the query.
 * @property {string} headers One `name: value` per line.
 * @property {Uint8Array} body
 *
 * @typedef {{status: number, headers: string, body: string | Uint8Array | ReadableStream}} Reply
 */

export const NO_BODY = new Uint8Array();
/** The runtime rejects a body of this size, so it never needs more of one. */
export const CALL_BYTES_MAX = (2 << 20) + 1;
/** The home cannot see that the client of a long poll has gone, and stays awake until it ends. */
const WAIT_SECONDS_MAX = 30;

/** A cheap read, which makes a replica load the log. */
export const LOADING_READ = trustedCall("GET", "/v1/keys?limit=1");

/** @returns {Call} */
export function trustedCall(/** @type {string} */ method, /** @type {string} */ target, headers = "", text = "") {
  return { caller: "trusted", method, target, headers, body: new TextEncoder().encode(text).slice(0, CALL_BYTES_MAX) };
}

/** @returns {Call} */
export function publicCall(/** @type {Request} */ { method, url, headers }, /** @type {Uint8Array} */ body) {
  const { host, pathname, search } = new URL(url);
  const limitWait = (/** @type {string} */ seconds) => String(Math.min(Number(seconds), WAIT_SECONDS_MAX));
  const own = new Map(headers).set("host", host);
  const prefer = own.get("prefer");
  if (prefer) own.set("prefer", prefer.replace(/(?<=\bwait=)\d+/gi, limitWait));
  return { caller: "network", method, target: pathname + search, headers: headerBlock(own), body };
}

export function toResponse(/** @type {Reply} */ { status, headers, body }) {
  const response = new Response(status === 204 || status === 304 ? null : body, { status });
  response.headers.delete("content-type");
  for (const [name, value] of headersIn(headers)) response.headers.append(name, value);
  return response;
}

/** @returns {Reply} */
export function errorReply(/** @type {number} */ status, /** @type {string} */ code, /** @type {string} */ message) {
  return { status, headers: "content-type: application/json\n", body: JSON.stringify({ error: { code, message } }) };
}

export function closedReply() {
  const advice = "make a key with `dayfly token key` or makeKey() of the JavaScript module `tokens`";
  return errorReply(403, "forbidden", `the HTTP API is closed until DAYFLY_TOKEN_KEYS is set: ${advice}`);
}

/** Returns an error whose `retry-after` shows that nothing was applied. */
export function retryableReply(/** @type {string} */ code, /** @type {string} */ message) {
  const reply = errorReply(503, code, message);
  return { ...reply, headers: `${reply.headers}retry-after: 1\n` };
}
