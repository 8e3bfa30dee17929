// The connections that `node:http` keeps to one server. All clients of a process share them.

import { builtinModule } from "../base/platform.js";
import { timing } from "../base/time.js";

/**
 * @typedef {"read" | "write" | "urgent" | "lease" | "watch"} Lane
 * Each lane has its own connections, so that requests that a replica holds cannot starve the others.
 * @typedef {{destroy(): void}} Socket
 * @typedef {{freeSockets: Record<string, Socket[]>}} Agent
 */

/** The limit of each lane but that of the watches, which share one connection per client. */
export const SOCKETS_MAX = 100;
/** A connection is not reused beyond this age, so that a change in DNS is noticed. */
export const AGE_MAX_MS = 30_000;
/** Idle connections close before those of a server with Node's default of 5 s. */
const IDLE_MS = 4000;
/** Bounds the memory of a process that keeps creating clients for new URLs. */
const URLS_MAX = 1000;

/** @type {Map<string, Connections>} */
const byUrl = new Map();

export class Connections {
  /** @type {Map<Lane, Agent>} */
  #agents = new Map();
  /** @type {WeakMap<Socket, number>} */
  #firstUsedAt = new WeakMap();

  /** Returns undefined in a runtime without `node:http`. */
  static to(/** @type {string} */ url) {
    if (!byUrl.has(url)) {
      if (byUrl.size === URLS_MAX) byUrl.clear();
      byUrl.set(url, new Connections(new URL(url)));
    }
    const connections = byUrl.get(url);
    return connections?.http ? connections : undefined;
  }

  constructor(/** @type {URL} */ url) {
    this.url = url;
    this.http = builtinModule(url.protocol === "https:" ? "https" : "http");
  }

  agent(/** @type {Lane} */ lane) {
    if (!this.#agents.has(lane)) {
      const maxSockets = lane === "watch" ? Infinity : SOCKETS_MAX;
      this.#agents.set(lane, new this.http.Agent({ keepAlive: true, timeout: IDLE_MS, maxSockets }));
    }
    return this.#agents.get(lane);
  }

  /** Closes a connection that has served a response, if it is too old for another. */
  release(/** @type {Socket} */ socket) {
    const firstUsedAt = this.#firstUsedAt.get(socket);
    if (firstUsedAt === undefined) this.#firstUsedAt.set(socket, timing.now());
    else if (timing.now() - firstUsedAt > AGE_MAX_MS) socket.destroy();
  }

  /** Whatever has broken one pooled connection has probably broken the idle ones too. */
  closeIdle() {
    for (const { freeSockets } of this.#agents.values()) {
      for (const socket of Object.values(freeSockets).flat()) socket.destroy();
    }
  }
}
