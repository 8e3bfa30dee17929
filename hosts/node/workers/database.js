// Connects the client to a Durable Object. The API is documented in workers.d.ts.

import { Dayfly as Client } from "../generated/client/src/api/database.js";
import { timing } from "../generated/client/src/base/time.js";
import { consoleFile, isConsoleRequest } from "../src/console.js";
import { headerBlock } from "../src/header-block.js";
import { finalReply } from "./failures.js";
import { passGate } from "./gate.js";
import { isLocalRead, IsolateReplica } from "./isolate-replica.js";
import { errorReply, NO_BODY, publicCall, toResponse, trustedCall } from "./messages.js";
import { realNow, startTimer } from "./real-time.js";
import { BASE_PATH_HEADER } from "./signature.js";

/**
 * @typedef {import("../workers.js").WorkerOptions} WorkerOptions
 * @typedef {import("../generated/client/src/wire/http.js").Fetch} WorkerFetch
 * @typedef {{method: string, headers: Record<string, string>, body?: string, signal: AbortSignal}} ClientRequest
 */

/** The client's base URL. It appears only in error messages. */
const HOME_URL = "http://home.invalid";
/** Each takes memory and requests of its own, however small its database is. */
const REPLICAS_MAX = 2;

/** @type {Map<string, IsolateReplica>} By the id of their home. */
const replicas = new Map();

Object.assign(timing, { now: realNow, startTimer });

export function connect(/** @type {DurableObjectNamespace} */ binding, /** @type {WorkerOptions} */ options = {}) {
  const { name = "main", locationHint, replica = false, basePath = "", ...client } = options;
  if (typeof binding?.idFromName !== "function") {
    throw new TypeError("connect takes the Durable Object binding of the class DayflyHome, such as env.DAYFLY");
  }
  if (typeof name !== "string" || name === "") throw new TypeError("name must be a non-empty string");
  if (typeof replica !== "boolean") throw new TypeError("replica must be true or false");
  if (typeof basePath !== "string" || !/^(\/[\w~-][\w.~-]*)*\/?$/.test(basePath)) {
    throw new TypeError('basePath must be a path such as "/db"');
  }
  const routing = { name, locationHint, replica, basePath: basePath.replace(/\/$/, "") };
  const router = new Router(binding, routing, (token) => Reflect.get(db.session, "_discard").call(db.session, [token]));
  /** @type {WorkerFetch} */
  const fetch = (url, init) => router.sendTrusted(url, /** @type {ClientRequest} */ (init));
  const db = new Client(HOME_URL, { ...client, fetch });
  return Object.assign(db, { fetch: router.sendPublic.bind(router) });
}

/** Sends each request to the isolate's replica if that can serve it, and otherwise to the home. */
class Router {
  #binding;
  #options;
  #forget;
  /** @type {DurableObjectId | undefined} */
  #knownId;

  /**
   * @param {DurableObjectNamespace} binding
   * @param {WorkerOptions & {name: string, basePath: string}} options
   * @param {(sessionToken: string) => void} forget Removes writes from the client's session.
   */
  constructor(binding, options, forget) {
    this.#binding = binding;
    this.#options = options;
    this.#forget = forget;
  }

  /** @returns {Promise<Response>} */
  async sendTrusted(/** @type {string} */ url, /** @type {ClientRequest} */ request) {
    const { method, headers, body, signal } = request;
    const call = trustedCall(method, url.slice(HOME_URL.length), headerBlock(Object.entries(headers)), body);
    const reply = (await this.#readLocally(call)) ?? (await this.#askHome(call));
    const { "dayfly-after": sessionToken, ...others } = headers;
    if (sessionToken && isSessionLost(reply)) {
      // The home has all the data that is left, so the call can go on.
      console.warn("dayfly: the home lacks writes of a client's session, probably because its storage was reset");
      this.#forget(sessionToken);
      return this.sendTrusted(url, { ...request, headers: others });
    }
    const response = toResponse(reply);
    if (signal.aborted) await response.body?.cancel();
    return response;
  }

  async #askHome(/** @type {import("./messages.js").Call} */ call) {
    try {
      return await this.#home().request(call);
    } catch (error) {
      const reply = finalReply(error);
      if (!reply) throw error;
      return reply;
    }
  }

  async sendPublic(/** @type {Request} */ original) {
    const { basePath } = this.#options;
    // The console's links are relative, so its path must end in a slash.
    if (original.method === "GET" && new URL(original.url).pathname === basePath) {
      return new Response(null, { status: 302, headers: { location: `${basePath}/` } });
    }
    const request = withoutBasePath(original, basePath);
    if (!request) return toResponse(errorReply(404, "no_such_path", `the API is under ${basePath}/`));
    const { pathname } = new URL(request.url);
    const file =
      isConsoleRequest(request.method, pathname) && consoleFile(await import("../generated/console.cjs"), pathname);
    if (file) return new Response(file.body, { headers: file.headers });
    return passGate(request, this.#id().toString(), () => this.#forward(request));
  }

  async #forward(/** @type {Request} */ request) {
    const local = request.body === null && (await this.#readLocally(publicCall(request, NO_BODY)));
    if (local) return toResponse(local);
    try {
      return await this.#home().fetch(request);
    } catch (/** @type {any} */ error) {
      const message = `the Durable Object did not respond: ${error.message}`;
      return toResponse(finalReply(error) ?? errorReply(503, "no_replica", message));
    }
  }

  #readLocally(/** @type {import("./messages.js").Call} */ call) {
    if (!this.#options.replica || !isLocalRead(call)) return undefined;
    const id = this.#id().toString();
    if (!replicas.has(id) && replicas.size < REPLICAS_MAX) {
      replicas.set(id, new IsolateReplica(() => this.#home()));
    }
    return replicas.get(id)?.read(call);
  }

  #id() {
    return (this.#knownId ??= this.#binding.idFromName(this.#options.name));
  }

  /**
   * Returns a new stub, since each belongs to one request and stays broken after an error.
   * @returns {import("./home.js").DayflyHome}
   */
  #home() {
    return /** @type {any} */ (this.#binding.get(this.#id(), { locationHint: this.#options.locationHint }));
  }
}

function isSessionLost(/** @type {import("./messages.js").Reply} */ { status, headers, body }) {
  return status === 503 && /^dayfly-final:/m.test(headers) && String(body).includes('"not_yet"');
}

/** Returns undefined for a request outside the base path. */
function withoutBasePath(/** @type {Request} */ request, /** @type {string} */ basePath) {
  if (!basePath) return request;
  const url = new URL(request.url);
  if (!url.pathname.startsWith(`${basePath}/`)) return undefined;
  url.pathname = url.pathname.slice(basePath.length);
  const moved = new Request(url, request);
  moved.headers.set(BASE_PATH_HEADER, basePath);
  return moved;
}
