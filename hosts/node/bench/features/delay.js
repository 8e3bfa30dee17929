// A TCP proxy that adds 1 ms to each round trip. Usage: delay.js PORT

import { connect, createServer } from "node:net";

const ONE_WAY_MS = 0.5;
const never = new Int32Array(new SharedArrayBuffer(4));
/** @type {{due: number, deliver: () => void}[]} */
const queue = [];

/** A timer is too coarse, so this blocks, but only briefly: bytes that arrive meanwhile start late. */
function deliverDue() {
  Atomics.wait(never, 0, 0, Math.min(0.1, queue[0].due - performance.now()));
  while (queue[0]?.due <= performance.now()) queue.shift().deliver();
  if (queue.length > 0) setImmediate(deliverDue);
}

function later(deliver) {
  if (queue.push({ due: performance.now() + ONE_WAY_MS, deliver }) === 1) setImmediate(deliverDue);
}

function forward(source, sink) {
  source.setNoDelay().on("data", (bytes) => later(() => sink.write(bytes)));
  source.on("close", () => later(() => sink.end())).on("error", () => {});
}

const server = createServer((near) => {
  const far = connect(Number(process.argv[2]), "127.0.0.1");
  forward(near, far);
  forward(far, near);
}).listen(0, "127.0.0.1", () => console.log(`port ${server.address().port}`));
