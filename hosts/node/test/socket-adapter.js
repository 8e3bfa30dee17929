// All that a host without an AMQP library needs for wit/runtime/broker.wit, apart from TLS.

import { connect } from "node:net";

export class SocketAdapter {
  #report;
  /** @type {import("node:net").Socket | undefined} */
  #socket;

  /** @param {(events: object[]) => void} report */
  constructor(report) {
    this.#report = report;
  }

  /** @param {{ tag: string, val?: any }} command */
  perform({ tag, val }) {
    if (tag === "write") return this.#socket?.write(val);
    if (tag === "disconnect") return this.destroy();
    if (tag !== "connect") throw new Error(`a socket cannot perform ${tag}`);
    const socket = (this.#socket = connect({ host: val.host, port: val.port, noDelay: true }));
    const report = (event) => socket === this.#socket && this.#report([event]);
    const ended = (failure, text) => report({ tag: "ended", val: [failure, text] });
    socket.on("data", (bytes) => report({ tag: "received", val: bytes }));
    socket.on("error", (error) => ended(error.code === "ECONNREFUSED" ? "refused" : "other", error.message));
    socket.on("end", () => ended("reset", "the socket was closed"));
  }

  destroy() {
    this.#socket?.destroy();
    this.#socket = undefined;
  }
}
