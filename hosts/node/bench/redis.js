// Starts a Redis on loopback for the benchmarks.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:net";
import { Redis } from "ioredis";
import { eventually } from "../../../clients/js/test/servers.js";

/** @returns {Promise<{redis: Redis, port: number, pid: number, stop: () => Promise<void>}>} */
export async function startRedis(/** @type {string[]} */ ...flags) {
  const probe = createServer().listen(0, "127.0.0.1");
  await once(probe, "listening");
  const { port } = probe.address();
  await once(probe.close(), "close");
  const server = spawn("redis-server", ["--bind", "127.0.0.1", "--port", port, "--save", "", ...flags]);
  process.on("exit", () => server.kill());
  let output = "";
  server.stdout.on("data", (bytes) => (output += bytes));
  await eventually(() => assert.match(output, /Ready to accept/));
  const redis = new Redis(port, "127.0.0.1");
  return { redis, port, pid: server.pid, stop: () => redis.quit().then(() => void server.kill()) };
}
