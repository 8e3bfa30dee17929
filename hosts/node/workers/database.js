// Connects the client to a Durable Object. The API is documented in workers.d.ts.

import { Dayfly as Client } from "../generated/client/src/api/database.js";
import { headerBlock } from "../src/header-block.js";
import { isLocalRead, IsolateReplica } from "./isolate-replica.js";
import { errorReply, NO_BODY, publicCall, toResponse, trustedCall } from "./messages.js";

/**
 * @typedef {import("../workers.js").WorkerOptions} WorkerOptions
 * @typedef {import("../generated/client/src/wire/http.js").Fetch} WorkerFetch
 * @typedef {{method: string, headers: Record<string, string>, body?: string, signal: AbortSignal}} ClientRequest
 */

/** The client's base URL. It appears only in error messages. */
const HOME_URL = "http://home.invalid";
/** More would not fit in an isolate beside a home. */
const REPLICAS_MAX = 2;

/** @type {Map<string, IsolateReplica>} By the id of their home. */
const replicas = new Map();

export function connect(/** @type {DurableObjectNamespace} */ binding, /** @type {WorkerOptions} */ options = {}) {
  const { name = "main", locationHint, replica = false, ...client } = options;
  if (typeof binding?.idFromName !== "function") {
    throw new TypeError("connect takes the Durable Object binding of the class DayflyHome, such as env.DAYFLY");
  }
  if (typeof name !== "string" || name === "") throw new TypeError("name must be a non-empty string");
  if (typeof replica !== "boolean") throw new TypeError("replica must be true or false");
  const router = new Router(binding, { name, locationHint, replica });
  /** @type {WorkerFetch} */
  const fetch = (url, init) => router.sendTrusted(url, /** @type {ClientRequest} */ (init));
  const db = new Client(HOME_URL, { ...client, fetch });
  return Object.assign(db, { fetch: router.sendPublic.bind(router) });
}

/** Sends each request to the isolate's replica if that can serve it, and otherwise to the home. */
class Router {
  #binding;
  #options;
  /** @type {DurableObjectId | undefined} */
  #knownId;

  constructor(/** @type {DurableObjectNamespace} */ binding, /** @type {WorkerOptions & {name: string}} */ options) {
    this.#binding = binding;
    this.#options = options;
  }

  async sendTrusted(/** @type {string} */ url, /** @type {ClientRequest} */ { method, headers, body, signal }) {
    const call = trustedCall(method, url.slice(HOME_URL.length), headerBlock(Object.entries(headers)), body);
    const response = toResponse((await this.#readLocally(call)) ?? (await this.#home().request(call)));
    if (signal.aborted) await response.body?.cancel();
    return response;
  }

  async sendPublic(/** @type {Request} */ request) {
    const local = request.body === null && (await this.#readLocally(publicCall(request, NO_BODY)));
    if (local) return toResponse(local);
    try {
      return await this.#home().fetch(request);
    } catch (/** @type {any} */ error) {
      return toResponse(errorReply(503, "no_replica", `the Durable Object did not respond: ${error.message}`));
    }
  }

  #readLocally(/** @type {import("./messages.js").Call} */ call) {
    if (!this.#options.replica || !isLocalRead(call)) return undefined;
    const id = this.#id().toString();
    if (!replicas.has(id) && replicas.size < REPLICAS_MAX) {
      replicas.set(id, new IsolateReplica((url, headers) => this.#home().readLog(url, headers)));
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
