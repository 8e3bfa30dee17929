// Sends one HTTP request. In Node it uses `node:http`, which costs a fraction of `fetch`.

import { acceptsCacheOption, isFetchUnconfigured } from "./platform.js";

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

/** Loads the module without an import, which bundlers for other runtimes would reject. */
function nodeClient(/** @type {string} */ url) {
  const protocol = url.startsWith("https:") ? "https" : "http";
  if (!clients.has(protocol)) {
    const http = /** @type {any} */ (globalThis).process?.getBuiltinModule?.(protocol);
    clients.set(protocol, http && { http, agent: new http.Agent({ keepAlive: true, timeout: IDLE_MS }) });
  }
  return clients.get(protocol);
}

/** @type {(client: {http: any, agent: object}, ...rest: Parameters<Send>) => Promise<Reply>} */
function sendWithNode({ http, agent }, url, { method, path, headers, body }, cancellation) {
  return new Promise((resolve, reject) => {
    const fail = (/** @type {Error} */ cause) => reject(new TypeError("the request failed", { cause }));
    const { host, hostname, port, pathname } = new URL(url);
    // A list of headers is sent as it is, which saves Node most of its work.
    const list = ["host", host, "cache-control", "no-cache"];
    for (const [name, value] of headers) if (name !== "host") list.push(name, value);
    if (method !== "GET") list.push("content-length", String(globalThis["Buffer"].byteLength(body ?? "")));
    const target = { host: hostname.replace(/^\[|\]$/g, ""), port, path: pathname === "/" ? path : pathname + path };
    const request = http.request({ ...target, method, headers: list, agent }, (response) => {
      let text = "";
      response.setEncoding("utf8");
      response.on("data", (/** @type {string} */ chunk) => (text += chunk)).on("error", fail);
      response.on("end", () => resolve({ status: response.statusCode, headers: new NodeHeaders(response), text }));
    });
    cancellation.onCancel = () => request.destroy();
    request.on("error", fail).end(body);
  });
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
