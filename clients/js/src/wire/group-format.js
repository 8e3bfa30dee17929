// The request and the response of a group.

import { quote } from "../base/json.js";
import { FRESH_HEADER } from "../calls/fresh.js";
import { ownPreferences, sharedPreferences } from "./preferences.js";

/**
 * @typedef {import("../calls/cluster.js").Call} Call
 * @typedef {{status: number, body?: unknown, context?: string | null}} CallResult
 * @typedef {{results: CallResult[]}} GroupBody
 */

const CALL_HEADERS = ["idempotency-key", "dayfly-retry", "dayfly-observed"];
/** Headers that may differ within a group. It gets the latest session token, which covers the others. */
const UNSHARED_HEADERS = new Set([...CALL_HEADERS, "content-type", "dayfly-after", "dayfly-context", FRESH_HEADER]);

/** Returns a text that is equal for calls whose headers allow them to share a request. */
export function sharedHeaders(/** @type {Call} */ { headers }) {
  let text = "";
  for (const name of headers.keys()) if (!UNSHARED_HEADERS.has(name)) text += `\n${name}:${headers.get(name)}`;
  return text;
}

export function groupPath(/** @type {boolean} */ hasReads, /** @type {boolean | undefined} */ hasWrites) {
  if (!hasWrites) return "/v1/group/reads";
  return hasReads ? "/v1/group/mixed" : "/v1/group/writes";
}

/** @returns {import("./http.js").Request} */
export function toRequest(/** @type {Call[]} */ calls, /** @type {number} */ seconds) {
  const last = calls[calls.length - 1];
  const call = calls.find(({ write }) => write) ?? last;
  const headers = new Map([...call.headers, ...last.headers]).set("content-type", "application/json");
  headers.set("prefer", sharedPreferences(call, seconds));
  for (const name of CALL_HEADERS) headers.delete(name);
  // A group is as fresh as any of its calls.
  for (const fresh of ["best-effort", "true"]) {
    if (calls.some((it) => it.headers.get(FRESH_HEADER) === fresh)) headers.set(FRESH_HEADER, fresh);
  }
  const hasReads = calls.some(({ write }) => !write);
  const path = groupPath(hasReads, call.write);
  return { method: "POST", path, headers, body: `[${calls.map(encode).join()}]`, lane: call.lane };
}

/** Keeps the text of the body, so that an idempotency key names the same request in a retry. */
function encode(/** @type {Call} */ call) {
  const { method, path, headers, body } = call;
  const preferences = ownPreferences(call);
  let own = preferences && `"prefer":"${preferences}"`;
  for (const name of CALL_HEADERS) {
    const value = headers.get(name);
    if (value !== undefined) own += `${own && ","}"${name}":${quote(value)}`;
  }
  const rest = (own && `,"headers":{${own}}`) + (body === undefined ? "" : `,"body":${body}`);
  return `{"method":"${method}","path":${quote(path)}${rest}}`;
}

/** @returns {GroupBody | undefined} */
export function parseBody(/** @type {string} */ text, /** @type {(text: string) => any} */ parse) {
  try {
    /** @type {GroupBody} */
    const body = parse(text);
    return body.results.every((result) => typeof result.status === "number") ? body : undefined;
  } catch {
    return undefined;
  }
}

/**
 * @param {Call} call
 * @param {CallResult} result
 * @param {import("./http.js").ReplyHeaders} headers
 * @returns {import("./http.js").Reply | undefined}
 */
export function toReply(call, { status, body, context = null }, headers) {
  // The call was not applied. Alone, it can wait for what it lacks.
  if (status === 503) return undefined;
  if (call.write) return { status, headers, json: body };
  const get = (/** @type {string} */ name) => (name === "dayfly-context" ? context : headers.get(name));
  return { status, headers: { get, has: (name) => get(name) !== null }, json: body };
}
