// Outbound HTTP, for webhooks and identity providers' keys. It avoids `fetch`, which takes neither
// a proxy nor certificate authorities, and which some frameworks replace with a caching version.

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
 * @typedef {{variables: import("./proxy.js").Variables, caFile?: string}} Policy
 * @typedef {import("node:net").Socket} Socket
 */

/** Errors whose messages are safe to log. Others may quote a URL or header that has a secret. */
const OWN_ERRORS = ["INVALID_CA", "PROXY_FAILED"];

/**
 * Makes one request, and does not follow redirects.
 * @param {Request} request
 * @param {Policy} policy
 * @param {AbortController} stop
 * @returns {Promise<import("./operations.js").Outcome>}
 */
export async function fetchValue(request, policy, stop) {
  const cancelTimer = startTimer(() => stop.abort(), request.timeoutMs);
  try {
    const response = await send(request, policy, stop.signal);
    const chunks = [];
    let length = 0;
    for await (const chunk of request.readBytes > 0 ? response : []) {
      chunks.push(chunk);
      if ((length += chunk.length) >= request.readBytes) break;
    }
    stop.signal.throwIfAborted();
    return { tag: "fetched", val: [response.statusCode, response.headers.location, Buffer.concat(chunks)] };
  } catch (/** @type {any} */ error) {
    if (stop.signal.aborted) return { tag: "failed", val: `no response within ${request.timeoutMs / 1000} s` };
    return { tag: "failed", val: `no response: ${OWN_ERRORS.includes(error.code) ? error.message : error.code}` };
  } finally {
    cancelTimer();
    stop.abort();
  }
}

/**
 * @param {Request} request
 * @param {Policy} policy
 * @param {AbortSignal} signal Closes the sockets.
 * @returns {Promise<import("node:http").IncomingMessage>}
 */
async function send({ method, body, ...request }, policy, signal) {
  const url = new URL(request.url);
  const proxy = proxyFor(url, policy.variables);
  const headers = { "user-agent": "dayfly", ...Object.fromEntries(request.headers), host: url.host };
  let path = url.pathname + url.search;
  let socket = open(proxy ?? url, policy, signal);
  if (proxy && url.protocol === "https:") {
    await openTunnel(socket, url, proxy);
    socket = open(url, policy, signal, socket);
  } else if (proxy) {
    path = url.origin + path;
    Object.assign(headers, credentialsOf(proxy));
  }
  return new Promise((resolve, reject) => {
    const outgoing = loadHttp().request({ method, path, headers, createConnection: () => socket }, resolve);
    outgoing.on("error", reject).on("close", () => reject({ code: "ECONNRESET" }));
    outgoing.end(body);
  });
}

/**
 * @param {URL} url
 * @param {Policy} policy
 * @param {AbortSignal} signal
 * @param {Socket} [tunnel]
 * @returns {Socket}
 */
function open(url, { caFile, variables }, signal, tunnel) {
  const address = addressOf(url);
  const servername = isIP(address.host) ? undefined : address.host;
  const socket =
    url.protocol === "https:"
      ? loadTls().connect({
          ...address,
          servername,
          socket: tunnel,
          secureContext: secureContext(caFile, variables.SSL_CERT_FILE),
        })
      : connect(address);
  signal.addEventListener("abort", () => socket.destroy());
  // The request that uses the socket reports its errors.
  return socket.on("error", () => {});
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
