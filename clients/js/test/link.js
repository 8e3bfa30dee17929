// A TCP proxy between a node and the broker, which a test can stall or cut.

import { once } from "node:events";
import { connect, createServer } from "node:net";

/** @param {string} broker */
export async function link(t, broker) {
  const target = new URL(broker);
  const sockets = new Set();
  let isCut = false;
  const server = createServer((node) => {
    if (isCut) return node.destroy();
    const upstream = connect(Number(target.port), target.hostname);
    for (const [source, sink] of [
      [node, upstream],
      [upstream, node],
    ]) {
      sockets.add(source);
      source.on("data", (bytes) => sink.write(bytes)).on("error", () => {});
      source.on("close", () => (sockets.delete(source), sink.destroy()));
    }
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  const proxy = {
    url: broker.replace(target.host, `127.0.0.1:${server.address().port}`),
    /** Holds all bytes back and keeps the connections open, so neither side notices. */
    stall: () => sockets.forEach((socket) => socket.pause()),
    /** Breaks all connections, and each new one. */
    cut: () => ((isCut = true), sockets.forEach((socket) => socket.destroy())),
    restore: () => ((isCut = false), sockets.forEach((socket) => socket.resume())),
  };
  t.after(() => (server.close(), proxy.cut()));
  return proxy;
}
