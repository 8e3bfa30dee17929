// Keeps proxies from altering the name of a key, view or trigger. Many decode or normalize the path
// of a URL, which turns "/about" into "about", but they leave the query string alone.

import { DayflyError } from "../base/error.js";

/** An unknown data type, which the server's error message quotes as it was received. */
const PROBE_TYPE = "%2F%2E%3F%25%5C";
const UNSAFE_PATH =
  "a proxy could change this name in the URL path, and the server does not accept it in the query: " +
  "check the URL, upgrade the server, or make the proxy pass URLs unchanged";

/** @typedef {(path: string) => Promise<any>} Send Makes one attempt, whose result may have an `error`. */

/**
 * Sends a request, with its name in the query if it is not safe in the path. Servers of earlier
 * versions accept only the path, which is used if a probe shows that it reaches them unchanged.
 *
 * @param {string} path The path, with the name as its last segment, and an optional query.
 * @param {Send} send Sends the request.
 * @param {Send} get Sends a plain GET to the same server.
 */
export async function sendNamed(path, send, get) {
  const [, parent, name = "", query] = /^(\/v1\/(?:data\/\w+|views|triggers))\/([^/?]+)(?:\?(.+))?$/.exec(path) ?? [];
  const isDots = name === "." || name === "..";
  // ":" and "@" are common in keys, and decoding them is harmless.
  if (!isDots && !/%(?!3A|40)/.test(name)) return send(path);
  const start = parent.startsWith("/v1/data/") ? `${parent}?key=` : `${parent.slice(0, -1)}?name=`;
  // `fetch` encodes "'" only in a query, but an idempotency key needs one spelling for all
  // attempts.
  const result = await send(start + name.replaceAll("'", "%27") + (query ? `&${query}` : ""));
  const { code, message } = result.error ?? {};
  // Servers require the admin right for unknown paths.
  if (code !== "no_such_path" && !(code === "forbidden" && message.includes('admin for "/v1/'))) return result;
  // `fetch` itself removes dot segments.
  const probe = isDots ? {} : await get(`/v1/data/${PROBE_TYPE}/k`);
  if (probe.retry) return { ...probe, inDoubt: false };
  if (probe.error?.code === "unknown_type" && probe.error.message.includes(PROBE_TYPE)) {
    return send(path.replaceAll("'", "%27"));
  }
  // Views and triggers can really need the admin right.
  if (code === "forbidden" && !parent.startsWith("/v1/data/")) return result;
  return { error: new DayflyError("bad_key", UNSAFE_PATH, { status: 400 }) };
}
