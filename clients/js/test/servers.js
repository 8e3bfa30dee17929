// Real servers for tests. Each is stopped when its test finishes. tests/web uses this file too.

import { execFileSync, spawn } from "node:child_process";
import { randomInt, randomUUID } from "node:crypto";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { createServer } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";

export const TEST_TIMEOUT_MS = 90_000;
export const TOKEN_KEYS = `test:hs256:${randomUUID()}`;

export function setting(name) {
  if (!process.env[name]) throw new Error(`${name} is not set; \`cargo xtask test --ci\` sets it`);
  return process.env[name];
}

/** Repeats a check until it does not throw. */
export async function eventually(check) {
  for (const end = performance.now() + TEST_TIMEOUT_MS; ; await sleep(50)) {
    try {
      return await check();
    } catch (error) {
      if (performance.now() > end) throw error;
    }
  }
}

/**
 * Returns a free port below the ephemeral range, where no connection can take it. As in the Rust
 * tests' `free_port`, the UDP port with its number stays bound as a lock.
 */
export function freePort() {
  return eventually(() => reservePort(randomInt(10_000, 30_000)));
}

/** Like `freePort`, for a given port. Rejects if that is taken. */
export async function reservePort(port) {
  await once(createSocket("udp4").unref().bind(port, "127.0.0.1"), "listening");
  const server = createServer().listen(port, "127.0.0.1");
  await once(server, "listening");
  await once(server.close(), "close");
  return port;
}

/** Starts a program, and waits for output that matches `ready`, whose group is its URL. */
export async function start(t, program, args, { ready = /"listening":"(.*?)"/, stop = "SIGKILL", ...options } = {}) {
  const child = spawn(program, args, { stdio: ["ignore", "pipe", "pipe"], ...options });
  const ended = once(child, "exit");
  const end = (name) => (child.kill(name), ended);
  const server = { output: "", pid: child.pid, signal: (name) => child.kill(name), end, kill: () => end(stop) };
  t.after(server.kill);
  let log = "";
  child.stderr.on("data", (bytes) => (log += bytes));
  server.url = await new Promise((resolve, reject) => {
    child.stdout.on("data", (bytes) => ready.test((server.output += bytes)) && resolve(ready.exec(server.output)[1]));
    ended.then(([code]) => reject(new Error(`${program} ended with ${code}: ${log}`)), reject);
  });
  return server;
}

export async function dayfly(t, args) {
  const listen = args.includes("--listen") ? [] : ["--listen", "127.0.0.1:0"];
  const server = await start(t, setting("DAYFLY"), [...args, ...listen, "--json"]);
  await eventually(async () => {
    const response = await fetch(`${server.url}/readyz`);
    if (!response.ok) throw new Error(await response.text());
  });
  return server;
}

export const up = (t, ...args) =>
  dayfly(t, ["up", ...(args.includes("--data") ? [] : ["--data", ":memory:"]), ...args]);
export const clusterName = () => `js-${randomUUID().slice(0, 8)}`;

export async function nodes(t, count, ...args) {
  const command = ["node", "--broker", setting("DAYFLY_TEST_BROKER"), "--cluster", clusterName(), ...args];
  const started = [];
  while (started.length < count) started.push(await dayfly(t, command));
  return started;
}

export function makeToken(...args) {
  const env = { ...process.env, DAYFLY_TOKEN_KEYS: TOKEN_KEYS };
  return execFileSync(setting("DAYFLY"), ["token", "make", ...args], { env, encoding: "utf8" }).trim();
}

export async function serve(t, handler) {
  const server = createServer(handler).listen(0, "127.0.0.1");
  t.after(() => server.close().closeAllConnections());
  await once(server, "listening");
  return `http://127.0.0.1:${server.address().port}`;
}
