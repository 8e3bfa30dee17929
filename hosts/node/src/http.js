// Serves the HTTP API with node:http. The runtime component checks tokens, origins and host names.

import { once } from "node:events";
import { consoleFile, isConsoleRequest } from "./console.js";
import { headersIn } from "./header-block.js";
import { loadConsole, loadHttp } from "./lazy.cjs";

/**
 * @typedef {import("./host.js").Host} Host
 * @typedef {import("node:http").IncomingMessage} IncomingMessage
 * @typedef {import("node:http").ServerResponse} ServerResponse
 */

const BODY_BYTES_MAX = 2 << 20;
/** The memory for all request bodies that are still arriving. */
const BUFFERED_BYTES_MAX = 128 << 20;
/** Queries such as `contains` and session tokens can exceed Node's default of 16 KiB. */
const SERVER_OPTIONS = {
  maxHeaderSize: 128 << 10,
  headersTimeout: 30_000,
  requestTimeout: 60_000,
  keepAliveTimeout: 75_000,
};
/** How long clients may take to read their last responses after the replica has stopped. */
const CLOSE_GRACE_MS = 1000;
/** How long a client may keep sending a request that was rejected as unreadable. */
const DISCARD_MS = 10_000;

/**
 * @param {Host} host
 * @param {"loopback" | "mounted"} localCaller Who connects over loopback. On a port that the application has
 *   opened, that may be a proxy.
 * @returns {(request: IncomingMessage, response: ServerResponse) => void}
 */
export function createHandler(host, localCaller) {
  let bufferedBytes = 0;
  return function handle(request, response) {
    // A pipelined request waits for its turn. Until then, Node would not report a disconnect.
    if (response.socket === null) {
      return void response.once("socket", () => process.nextTick(handle, request, response));
    }
    if (serveConsole(request, response)) return;
    if (request.readableEnded) {
      return sendError(response, 400, "broken_body", "the body was already read; mount db.handler before body parsers");
    }
    /** @type {Buffer[]} */
    const chunks = [];
    let length = 0;
    const release = () => {
      request.off("data", onData).off("end", onEnd).off("close", release);
      bufferedBytes -= length;
      return chunks.splice(0);
    };
    // DNS rebinding also reaches a server on a wildcard address, so the connection's address
    // counts.
    const caller = isLoopback(request.socket.localAddress ?? "") ? localCaller : "network";
    const onEnd = () =>
      forward(host, caller, request, Buffer.concat(release(), Math.min(length, BODY_BYTES_MAX + 1)), response);
    const onData = (/** @type {Buffer} */ chunk) => {
      chunks.push(chunk);
      length += chunk.length;
      bufferedBytes += chunk.length;
      if (length > BODY_BYTES_MAX) return onEnd();
      if (bufferedBytes <= BUFFERED_BYTES_MAX) return;
      release();
      sendError(response, 503, "busy", "too many large requests are in progress; try again");
    };
    request.on("data", onData).on("end", onEnd).on("close", release);
  };
}

/**
 * Serves until the replica stops, and returns the URL.
 * @param {Host} host
 * @param {string | number} address
 */
export async function listen(host, address) {
  const [, ipv6, name, port] = /^(?:\[(.+)\]:|([^:]+):)?(\d+)$/.exec(String(address)) ?? [];
  if (!(Number(port) < 2 ** 16)) throw new TypeError(`cannot listen on ${address}: expected PORT or ADDRESS:PORT`);
  const { createServer } = loadHttp();
  const server = createServer(SERVER_OPTIONS, createHandler(host, "loopback"));
  server.listen(Number(port), ipv6 ?? name ?? "127.0.0.1");
  await once(server.on("clientError", rejectUnreadable), "listening");
  server.on("error", (error) => host.log("error", `cannot accept a connection: ${error.message}`));
  const bound = /** @type {import("node:net").AddressInfo} */ (server.address());
  const url = `http://${bound.family === "IPv6" ? `[${bound.address}]` : bound.address}:${bound.port}`;
  const close = () => {
    server.close();
    setTimeout(() => server.closeAllConnections(), CLOSE_GRACE_MS).unref();
  };
  const closed = host.closedReason(isLoopback(bound.address) ? "loopback" : "network");
  if (host.isStopped || closed) close();
  else host.once("stopped", close);
  if (closed) throw new TypeError(`cannot listen on ${address}: ${closed}`);
  return url;
}

/** Returns whether the request was for the web console. */
function serveConsole(
  /** @type {IncomingMessage & {originalUrl?: string}} */ request,
  /** @type {ServerResponse} */ response,
) {
  const { method = "GET", url = "/", originalUrl = url } = request;
  const [path, fullPath] = [url, originalUrl].map((target) => target.split("?")[0]);
  const file = isConsoleRequest(method, path) && consoleFile(loadConsole(), path);
  if (!file) return false;
  // The page's links are relative, so the path at which Express has mounted it must end in a slash.
  const lacksSlash = path === "/" && !fullPath.endsWith("/");
  setTransportHeaders(response, lacksSlash ? 0 : Buffer.byteLength(file.body));
  if (lacksSlash) response.writeHead(302, { location: `./${fullPath.split("/").at(-1)}/` }).end();
  else response.writeHead(200, file.headers).end(file.body);
  return true;
}

/**
 * @param {Host} host
 * @param {string} caller
 * @param {IncomingMessage} request
 * @param {Buffer} body
 * @param {ServerResponse} response
 */
function forward(host, caller, { method = "GET", url: target = "/", rawHeaders }, body, response) {
  const headers = rawHeaders.map((text, at) => (at % 2 ? `${text}\n` : `${text.toLowerCase()}: `)).join("");
  const id = host.request(
    { caller, method, target, headers, body },
    {
      respond({ status, headers, body }, isStream) {
        // The application may have responded already, for example in a timeout middleware.
        if (response.headersSent) return;
        response.statusCode = status;
        for (const [name, value] of headersIn(headers)) {
          if (name === "vary") response.appendHeader(name, value);
          else response.setHeader(name, value);
        }
        setTransportHeaders(response, isStream ? undefined : Buffer.byteLength(body));
        if (!isStream) return void response.end(body);
        response.on("drain", () => host.pauseStream(id, false)).flushHeaders();
        this.write(body);
      },
      write(text) {
        if (!response.writableEnded && !response.write(text)) host.pauseStream(id, true);
      },
      end() {
        if (response.headersSent) response.end();
        else sendError(response, 503, "no_replica", "the replica has stopped");
      },
    },
  );
  response.on("close", () => host.cancel(id));
}

/**
 * Sets the headers that node:http would add with capitalized names. Every host uses lowercase.
 * @param {ServerResponse} response
 * @param {number | undefined} length the size of the body, or undefined for a stream
 */
function setTransportHeaders(response, length) {
  const isHttp11 = response.req.httpVersion === "1.1";
  response.setHeader("date", new Date().toUTCString());
  if (isHttp11) response.setHeader("connection", response.shouldKeepAlive ? "keep-alive" : "close");
  if (response.req.method === "HEAD" || [204, 304].includes(response.statusCode)) return;
  if (length !== undefined) response.setHeader("content-length", length);
  else if (isHttp11) response.setHeader("transfer-encoding", "chunked");
}

/**
 * Rejects a request that node:http cannot read. Node's default closes the socket at once, so a
 * client that is still sending gets a connection reset instead of the status.
 * @param {Error & {code?: string}} error
 * @param {import("node:stream").Duplex} socket
 */
function rejectUnreadable({ code }, socket) {
  if (!socket.writable) return;
  const status = code === "HPE_HEADER_OVERFLOW" ? 431 : code === "ERR_HTTP_REQUEST_TIMEOUT" ? 408 : 400;
  const { STATUS_CODES } = loadHttp();
  socket.end(`HTTP/1.1 ${status} ${STATUS_CODES[status]}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n`);
  // After a timeout the parser still works, and must not accept the rest of the request.
  if (status === 408) socket.destroy();
  else setTimeout(() => socket.destroy(), DISCARD_MS).unref();
}

function isLoopback(/** @type {string} */ address) {
  return /^(::1$|(::ffff:)?127\.)/.test(address);
}

/**
 * @param {ServerResponse} response
 * @param {number} status
 * @param {string} code
 * @param {string} message
 */
function sendError(response, status, code, message) {
  if (response.headersSent) return;
  const body = JSON.stringify({ error: { code, message } });
  setTransportHeaders(response, Buffer.byteLength(body));
  response.writeHead(status, { "content-type": "application/json" }).end(body);
}
