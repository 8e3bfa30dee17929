// Starts the servers and a worker for each interface, and reads their CPU time. It needs Linux.

import { spawn } from "node:child_process";
import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { clusterName, dayfly, setting, start } from "../../../../clients/js/test/servers.js";
import { startRedis } from "../redis.js";
import { SCRIPTS } from "./redis-jobs.js";

const PYTHON_WORKER = join(import.meta.dirname, "../../../../clients/python/bench/worker.py");
/** The unit of the times in `/proc/PID/stat`. */
const TICK_MICROSECONDS = 10_000;

/** Returns the CPU time of a process's threads and of its finished children, in microseconds. */
export function cpuTime(pid) {
  const ofThread = (id) => parseInt(readIfPresent(`/proc/${pid}/task/${id}/schedstat`)) / 1000;
  const [user, system] = readFileSync(`/proc/${pid}/stat`, "utf8").split(") ")[1].split(" ").slice(13, 15);
  const ofChildren = (Number(user) + Number(system)) * TICK_MICROSECONDS;
  return readdirSync(`/proc/${pid}/task`).reduce((sum, id) => sum + ofThread(id), ofChildren);
}

function readIfPresent(path) {
  try {
    return readFileSync(path, "utf8");
  } catch {
    return "0";
  }
}

/** `servers` are the ids of the processes whose CPU time counts too. */
function startWorker(scope, name, command, servers, filler) {
  const child = spawn(command[0], command.slice(1), { stdio: ["pipe", "pipe", "inherit"] });
  scope.after(() => child.kill("SIGKILL"));
  const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
  async function ask(request) {
    child.stdin.write(`${JSON.stringify(request)}\n`);
    const { value, done } = await lines.next();
    if (done) throw new Error(`the worker for ${name} has failed`);
    return JSON.parse(value);
  }
  const worker = { name, ask, pids: [child.pid, ...servers], filled: new Set() };
  // The interfaces of one server share its data.
  return Object.assign(worker, { filler: filler ?? worker });
}

async function behindDelay(scope, url) {
  const { port } = new URL(url);
  const proxy = await start(scope, "node", [join(import.meta.dirname, "delay.js"), port], { ready: /port (\d+)\n/ });
  return url.replace(`:${port}`, `:${proxy.url}`);
}

/** Returns a worker for each of Dayfly's interfaces, with the one for Redis that it is compared with. */
export async function startInterfaces(scope, isDistant) {
  const reach = (url) => (isDistant ? behindDelay(scope, url) : url);
  const directory = mkdtempSync(join(tmpdir(), "dayfly-bench-"));
  scope.after(() => rmSync(directory, { recursive: true }));
  const redis = await startRedis("--appendonly", "yes", "--appendfsync", "always", "--dir", directory);
  scope.after(redis.stop);
  const broker = await reach(setting("DAYFLY_TEST_BROKER"));
  const brokerPid = Number(readFileSync(setting("DAYFLY_BENCH_BROKER_PID_FILE"), "utf8"));
  const node = await dayfly(scope, ["node", "--broker", broker, "--cluster", clusterName()]);
  const ofRedis = { url: await reach(`redis://127.0.0.1:${redis.port}`), pids: [redis.pid] };
  const ofNode = { url: await reach(node.url), pids: [node.pid, brokerPid] };

  const inNode = (name, { url, pids }, filler) =>
    startWorker(scope, name, ["node", join(import.meta.dirname, "worker.js"), name, url], pids, filler);
  const inPython = (name, { url, pids }, filler) =>
    startWorker(
      scope,
      name,
      [setting("DAYFLY_TEST_PYTHON"), PYTHON_WORKER, name, url, JSON.stringify(SCRIPTS)],
      pids,
      filler,
    );
  const [client, ioredis] = [inNode("client", ofNode), inNode("ioredis", ofRedis)];
  return [
    { worker: inNode("embedded", { url: broker, pids: [brokerPid] }), baseline: ioredis },
    { worker: client, baseline: ioredis },
    { worker: inPython("Python", ofNode, client), baseline: inPython("redis-py", ofRedis, ioredis) },
    { worker: inPython("asyncio", ofNode, client), baseline: inPython("redis.asyncio", ofRedis, ioredis) },
    { worker: inNode("CLI", ofNode, client), baseline: inNode("redis-cli", ofRedis, ioredis) },
  ];
}
