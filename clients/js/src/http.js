// Sends one HTTP request. In Node it uses `node:http`, which costs a fraction of `fetch`.

import { decodeBody } from "./content-encoding.js";
import { acceptsCacheOption, builtinModule, isFetchUnconfigured } from "./platform.js";

/**
 * @typedef {{method: string, path: string, headers: Map<string, string>, body?: string, stream?: boolean}} Request
 * @typedef {{get(name: string): string | null, has(name: string): boolean}} ReplyHeaders
 * @typedef {{status: number, headers: ReplyHeaders, text?: string, json?: any, stream?: any}} Reply
 * It has one of `text`, `json` and `stream`, or none without a body.
 * @typedef {(url: string, request: Request, cancellation: Cancellation) => Promise<Reply>} Send
 */

/** Idle connections close before those of a server with Node's default of 5 s. */
const IDLE_MS = 4000;
/** @type {Map<string, {http: any, agent: object}>} By protocol. */
const clients = new Map();

/** Ends a request that nothing waits for. It is far cheaper than an `AbortController`. */
export class Cancellation {
  isCancelled = false;
  /** @type {(() => void) | undefined} Set by whatever is sending the request. */
  onCancel;

  cancel() {
    this.isCancelled = true;
    this.onCancel?.();
  }

  check() {
    if (this.isCancelled) throw new Error("the request was cancelled");
  }
}

/**
 * @param {string} url
 * @param {Request} request
 * @param {Cancellation} cancellation
 * @param {typeof globalThis.fetch | undefined} ownFetch
 */
export function sendHttp(url, request, cancellation, ownFetch) {
  const client = ownFetch || request.stream || !isFetchUnconfigured() ? undefined : nodeClient(url);
  if (client) return sendWithNode(client, url, request, cancellation);
  return sendWithFetch(ownFetch ?? globalThis.fetch, url, request, cancellation);
}

/** @type {(fetch: typeof globalThis.fetch, ...rest: Parameters<Send>) => Promise<Reply>} */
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

function nodeClient(/** @type {string} */ url) {
  const protocol = url.startsWith("https:") ? "https" : "http";
  if (!clients.has(protocol)) {
    const http = builtinModule(protocol);
    clients.set(protocol, http && { http, agent: new http.Agent({ keepAlive: true, timeout: IDLE_MS }) });
  }
  return clients.get(protocol);
}

/** @type {(client: {http: any, agent: object}, ...rest: Parameters<Send>) => Promise<Reply>} */
function sendWithNode({ http, agent }, url, { method, path, headers, body }, cancellation) {
  return new Promise((resolve, reject) => {
    const fail = (/** @type {Error} */ cause) => reject(new TypeError("the request failed", { cause }));
    const parsed = new URL(url);
    // With a string as the body, Node would encode the headers as UTF-8 too, and not as Latin-1.
    const bytes = body === undefined ? undefined : globalThis["Buffer"].from(body);
    const options = {
      host: parsed.hostname.replace(/^\[|\]$/g, ""),
      port: parsed.port,
      path: parsed.pathname === "/" ? path : parsed.pathname + path,
      method,
      headers: requestHeaders(parsed, headers, bytes),
      agent,
    };
    const request = http.request(options, (response) => {
      /** @type {Uint8Array[]} */
      const chunks = [];
      response.on("data", (/** @type {Uint8Array} */ chunk) => chunks.push(chunk)).on("error", fail);
      response.on("end", () => {
        const head = { status: response.statusCode, headers: new NodeHeaders(response) };
        decodeBody(chunks, head.headers.get("content-encoding")).then((text) => resolve({ ...head, text }), fail);
      });
    });
    cancellation.onCancel = () => request.destroy();
    request.on("error", fail).end(bytes);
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

class NodeHeaders {
  #all;

  constructor(/** @type {{headers: Record<string, string>}} */ { headers }) {
    this.#all = headers;
  }

  get(/** @type {string} */ name) {
    return this.#all[name] ?? null;
  }

  has(/** @type {string} */ name) {
    return name in this.#all;
  }
}
