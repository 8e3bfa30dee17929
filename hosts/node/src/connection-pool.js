// Keeps the connections to a bucket open between requests.

import { loadHttp } from "./lazy.cjs";

/** @typedef {import("node:net").Socket} Socket */

/** A connection that was idle for longer may have been dropped while the process was frozen. */
export const IDLE_MAX_MS = 15_000;

/** Holds idle connections, which do not keep the process alive. */
export class ConnectionPool {
  /** The agents by origin. @type {Map<string, import("node:http").Agent>} */
  #agents = new Map();
  /** On the wall clock, since a monotonic one may miss a freeze. @type {WeakMap<Socket, number>} */
  #idleSince = new WeakMap();

  /**
   * Returns the options with which `http.request` uses this pool.
   * @param {string} origin
   * @param {() => Promise<Socket>} openSocket Called if no connection is idle.
   */
  requestOptions(origin, openSocket) {
    const agent = this.#agents.get(origin) ?? this.#addAgent(origin);
    for (const socket of idleSockets(agent)) {
      if (Date.now() - (this.#idleSince.get(socket) ?? 0) > IDLE_MAX_MS) socket.destroy();
    }
    return { agent, openSocket };
  }

  closeIdle() {
    for (const socket of [...this.#agents.values()].flatMap(idleSockets)) socket.destroy();
  }

  /** Closes all connections. The pool remains usable. */
  clear() {
    for (const agent of this.#agents.values()) agent.destroy();
    this.#agents.clear();
  }

  #addAgent(/** @type {string} */ origin) {
    const agent = Object.assign(new (loadHttp().Agent)({ keepAlive: true }), { createConnection });
    agent.on("free", (socket) => this.#idleSince.set(socket, Date.now()));
    this.#agents.set(origin, agent);
    return agent;
  }
}

function idleSockets(/** @type {import("node:http").Agent} */ agent) {
  return Object.values(agent.freeSockets).flatMap((sockets) => sockets ?? []);
}

/**
 * @param {{openSocket: () => Promise<Socket>}} options
 * @param {(error: Error | null, socket?: Socket) => void} callback
 */
function createConnection({ openSocket }, callback) {
  openSocket().then((socket) => callback(null, socket), callback);
}
