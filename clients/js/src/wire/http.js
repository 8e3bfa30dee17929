// Sends one HTTP request. In Node it uses `node:http`, which costs a fraction of `fetch`.

import { acceptsCacheOption, builtinModule, isFetchUnconfigured } from "../base/platform.js";
import { Connections } from "./connections.js";

/**
 * @typedef {object} Request
 * @property {string} method
 * @property {string} path
 * @property {Map<string, string>} headers
 * @property {string} [body]
 * @property {boolean} [stream]
 * @property {import("./connections.js").Lane} [lane]
 *
 * @typedef {{get(name: string): string | null, has(name: string): boolean}} ReplyHeaders
 * @typedef {{status: number, headers: ReplyHeaders, text?: string, json?: any, stream?: any}} Reply
 * It has one of `text`, `json` and `stream`, or none without a body.
 * @typedef {(url: string, init: RequestInit) => Promise<Response>} Fetch
 * @typedef {(url: string, request: Request, cancellation: Cancellation) => Promise<Reply>} Send
 */

const DECOMPRESSORS = new Map(Object.entries({ gzip: "gunzip", deflate: "inflate", br: "brotliDecompress" }));

/** Ends a request that nothing waits for. It is far cheaper than an `AbortController`. */
export class Cancellation {
  isCancelled = false;
  /** @type {(() => void) | undefined} Set by whatever is sending the request. */
  onCancel;

  cancel() {
    this.isCancelled = true;
    this.onCancel?.();
  }
}

/**
 * @param {string} url
 * @param {Request} request
 * @param {Cancellation} cancellation
 * @param {Fetch | undefined} ownFetch
 */
export function sendHttp(url, request, cancellation, ownFetch) {
  const connections = ownFetch || request.stream || !isFetchUnconfigured() ? undefined : Connections.to(url);
  if (connections) return sendWithNode(connections, request, cancellation);
  return sendWithFetch(ownFetch ?? globalThis.fetch, url, request, cancellation);
}

/** @type {(fetch: Fetch, ...rest: Parameters<Send>) => Promise<Reply>} */
async function sendWithFetch(fetch, url, { method, path, headers, body, stream }, cancellation) {
  // An embedded engine may lack AbortController.
  const controller = globalThis.AbortController ? new AbortController() : undefined;
  cancellation.onCancel = () => controller?.abort();
  const response = await fetch(url + path, {
    method,
    headers: Object.fromEntries(headers),
    body,
    signal: controller?.signal,
    // With caching enabled, browsers serialize requests for the same URL, so a long poll would
    // block other reads.
    cache: acceptsCacheOption() ? "no-store" : undefined,
    // Following a redirect may turn a write into a read that succeeds.
    redirect: "manual",
  });
  const head = { status: response.status, headers: response.headers };
  const isStream = response.ok && stream && response.headers.get("content-type")?.startsWith("text/event-stream");
  return isStream ? { ...head, stream: response.body } : { ...head, text: await response.text() };
}

/** @type {(connections: Connections, request: Request, cancellation: Cancellation) => Promise<Reply>} */
function sendWithNode(connections, { method, path, headers, body, lane = "read" }, cancellation) {
  return new Promise((resolve, reject) => {
    const fail = (/** @type {Error} */ cause) => reject(new TypeError("the request failed", { cause }));
    const [{ http, url }, Buffer] = [connections, Reflect.get(globalThis, "Buffer")];
    // With a string as the body, Node would encode the headers as UTF-8 too, and not as Latin-1.
    const bytes = body === undefined ? undefined : Buffer.from(body);
    const options = {
      host: url.hostname.replace(/^\[|\]$/g, ""),
      port: url.port,
      path: url.pathname === "/" ? path : url.pathname + path,
      method,
      headers: requestHeaders(url, headers, bytes),
      agent: connections.agent(lane),
    };
    const request = http.request(options, (/** @type {any} */ response) => {
      const { socket } = response;
      /** @type {Uint8Array[]} */
      const chunks = [];
      response.on("data", (/** @type {Uint8Array} */ chunk) => chunks.push(chunk)).on("error", fail);
      response.on("end", () => {
        connections.release(socket);
        const head = { status: response.statusCode, headers: replyHeaders(response.headers) };
        const content = chunks.length === 1 ? chunks[0] : Buffer.concat(chunks);
        /** @type {(error: Error | null, bytes: Uint8Array) => void} */
        const finish = (error, bytes) => (error ? fail(error) : resolve({ ...head, text: bytes.toString() }));
        const method = content.length > 0 && DECOMPRESSORS.get(response.headers["content-encoding"]);
        if (method) builtinModule("zlib")[method](content, finish);
        else finish(null, content);
      });
    });
    cancellation.onCancel = () => request.destroy();
    request.on("error", (/** @type {Error} */ cause) => {
      if (request.reusedSocket) connections.closeIdle();
      fail(cause);
    });
    request.end(bytes);
  });
}

/**
 * Adds the headers that Node's `fetch` adds, since firewalls and gateways act on them. The result
 * must be an object: Node also accepts a list, but tracing libraries that wrap `request` garble it.
 * @param {URL} url
 * @param {Request["headers"]} own By lower-case name.
 * @param {Uint8Array | undefined} body
 */
function requestHeaders({ host, protocol }, own, body) {
  /** @type {Record<string, string>} */
  const headers = {
    host,
    accept: "*/*",
    "accept-encoding": protocol === "https:" ? "br, gzip, deflate" : "gzip, deflate",
    "accept-language": "*",
    "cache-control": "no-cache",
    pragma: "no-cache",
    "user-agent": "node",
  };
  for (const [name, value] of own) if (name !== "host" && name !== "content-length") headers[name] = value;
  if (body) headers["content-length"] = String(body.length);
  return headers;
}

/** @returns {ReplyHeaders} */
function replyHeaders(/** @type {Record<string, string>} */ all) {
  return { get: (name) => all[name] ?? null, has: (name) => name in all };
}
