// Outbound HTTP, for buckets, webhooks and identity providers' keys. It avoids `fetch`, which takes
// neither a proxy nor certificate authorities, and which some frameworks replace with a caching
// version. The package undici would add about 100 ms to a cold start, and has no address ranges in
// `NO_PROXY`.

import { once } from "node:events";
import { connect, isIP } from "node:net";
import { unescape } from "node:querystring";
import { secureContext } from "./authorities.js";
import { loadHttp, loadTls } from "./lazy.cjs";
import { addressOf, proxyFor } from "./proxy.js";
import { startTimer } from "./real-time.js";

/**
 * @typedef {{method: string, url: string, headers: [string, string][], body: Uint8Array,
 *   timeoutMs: number, readBytes: number}} Request
 * @typedef {{variables: import("./proxy.js").Variables, caFile?: string, awsCaBundle?: string,
 *   pool?: import("./connection-pool.js").ConnectionPool}} Policy
 * @typedef {{status: number, headers: string, body: Uint8Array}} Response See `complete-fetch`.
 * @typedef {import("node:net").Socket} Socket
 */

/** Errors whose messages are safe to log. Others may quote a URL or header that has a secret. */
const OWN_ERRORS = ["INVALID_CA", "PROXY_FAILED"];
const REPORTED_HEADERS = ["location", "etag", "date", "retry-after"];
/** An unwanted body is read up to this size, so that its connection can be reused. */
const DRAIN_BYTES = 64 << 10;

/**
 * Makes one request, without retries or redirects. Only requests to a bucket use the pool. Rejects
 * with a message that is safe to log.
 * @param {Request} request
 * @param {Omit<Policy, "awsCaBundle">} options
 * @param {AbortController} stop
 * @returns {Promise<Response>}
 */
export async function fetchResponse(request, { pool, ...common }, stop) {
  // Its `http.request` ignores the given socket, and would send the request to localhost.
  if (/^1\.[0-3]\./.test(process.versions.bun ?? "")) throw new Error("HTTP requests need Bun 1.4 or later");
  const isBucket = request.headers.some(([name]) => name.toLowerCase() === "x-amz-content-sha256");
  /** @type {Policy} */
  const policy = isBucket ? { ...common, pool, awsCaBundle: common.variables.AWS_CA_BUNDLE } : common;
  const cancelTimer = startTimer(() => stop.abort(), request.timeoutMs);
  let isReusable = false;
  try {
    const outgoing = await createRequest(request, policy, stop.signal);
    stop.signal.throwIfAborted();
    const response = await send(outgoing, request.body);
    const body = await readBody(response, request.readBytes + (policy.pool ? DRAIN_BYTES : 0));
    stop.signal.throwIfAborted();
    // A server may reject an upload before it has read the body.
    isReusable = Boolean(policy.pool) && response.readableEnded && outgoing.writableFinished;
    const names = REPORTED_HEADERS.filter((name) => name in response.headers);
    const headers = names.map((name) => `${name}: ${response.headers[name]}\n`).join("");
    return { status: Number(response.statusCode), headers, body };
  } catch (/** @type {any} */ error) {
    // After a freeze, the other idle connections are probably dead too.
    policy.pool?.closeIdle();
    if (stop.signal.aborted) throw new Error(`no response within ${request.timeoutMs / 1000} s`);
    throw new Error(`no response: ${OWN_ERRORS.includes(error.code) ? error.message : error.code}`);
  } finally {
    cancelTimer();
    if (!isReusable) stop.abort();
  }
}

/**
 * @param {Request} request
 * @param {Policy} policy
 * @param {AbortSignal} signal Closes the sockets.
 */
async function createRequest({ method, body, ...request }, policy, signal) {
  const url = new URL(request.url);
  const proxy = proxyFor(url, policy.variables);
  const isForwarded = proxy && url.protocol === "http:";
  const path = (isForwarded ? url.origin : "") + url.pathname + url.search;
  const headers = {
    "user-agent": "dayfly",
    ...Object.fromEntries(request.headers),
    host: url.host,
    // S3 rejects chunked uploads.
    ...((body.length > 0 || method === "PUT") && { "content-length": body.length }),
    ...(isForwarded && credentialsOf(proxy)),
  };
  const openSocket = () => openRoute(url, proxy, policy, signal);
  if (policy.pool) {
    const outgoing = loadHttp().request({
      method,
      path,
      headers,
      ...policy.pool.requestOptions(url.origin, openSocket),
    });
    signal.addEventListener("abort", () => outgoing.destroy());
    // The request may be aborted before it is sent.
    return outgoing.on("error", () => {});
  }
  const socket = await openSocket();
  return loadHttp().request({ method, path, headers, createConnection: () => socket });
}

/** @returns {Promise<import("node:http").IncomingMessage>} */
function send(/** @type {import("node:http").ClientRequest} */ outgoing, /** @type {Uint8Array} */ body) {
  return new Promise((resolve, reject) => {
    outgoing.on("error", reject).on("close", () => reject({ code: "ECONNRESET" }));
    outgoing.on("response", resolve).end(body);
  });
}

/** Reads until the body ends or has at least `limit` bytes. */
async function readBody(/** @type {AsyncIterable<Buffer>} */ response, /** @type {number} */ limit) {
  const chunks = [];
  let length = 0;
  for await (const chunk of limit > 0 ? response : []) {
    chunks.push(chunk);
    if ((length += chunk.length) >= limit) break;
  }
  return Buffer.concat(chunks);
}

/**
 * Opens a connection that carries requests for `url`, through the proxy if there is one.
 * @param {URL} url
 * @param {URL | undefined} proxy
 * @param {Policy} policy
 * @param {AbortSignal} signal
 */
async function openRoute(url, proxy, policy, signal) {
  const socket = open(proxy ?? url, policy, signal);
  if (!proxy || url.protocol !== "https:") return socket;
  await openTunnel(socket, url, proxy);
  // Node rejects a socket that has unread bytes, so finish the handshake before a request gets it.
  const secured = open(url, policy, signal, socket);
  await once(secured, "secureConnect", { signal });
  return secured;
}

/**
 * @param {URL} url
 * @param {Policy} policy
 * @param {AbortSignal} signal
 * @param {Socket} [tunnel]
 * @returns {Socket}
 */
function open(url, { caFile, awsCaBundle, variables }, signal, tunnel) {
  const address = addressOf(url);
  const servername = isIP(address.host) ? undefined : address.host;
  const socket =
    url.protocol === "https:"
      ? loadTls().connect({
          ...address,
          servername,
          socket: tunnel,
          secureContext: secureContext(caFile, variables.SSL_CERT_FILE, awsCaBundle),
        })
      : connect(address);
  signal.addEventListener("abort", () => socket.destroy());
  // The request that uses the socket reports its errors.
  return socket.setNoDelay().on("error", () => {});
}

async function openTunnel(/** @type {Socket} */ socket, /** @type {URL} */ url, /** @type {URL} */ proxy) {
  const path = `${url.hostname}:${addressOf(url).port}`;
  const headers = { host: path, connection: "keep-alive", ...credentialsOf(proxy) };
  const request = loadHttp().request({ method: "CONNECT", path, headers, createConnection: () => socket });
  const [{ statusCode }] = await once(request.end(), "connect");
  if (statusCode >= 200 && statusCode < 300) return;
  throw Object.assign(new Error(`the proxy ${proxy.host} responded with ${statusCode}`), { code: "PROXY_FAILED" });
}

function credentialsOf(/** @type {URL} */ { username, password }) {
  if (!username && !password) return {};
  return { "proxy-authorization": `Basic ${Buffer.from(unescape(`${username}:${password}`)).toString("base64")}` };
}
