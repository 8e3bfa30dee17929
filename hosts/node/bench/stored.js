// Measures writes that are stored in a directory. `cargo xtask bench embedded/stored` runs it on Linux.

import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { connect } from "dayfly-embedded";
import { Dayfly } from "../../../clients/js/src/index.js";
import { setting, start } from "../../../clients/js/test/servers.js";
import { startRedis } from "./redis.js";

const IS_QUICK = process.argv.includes("--quick");
const [ROUNDS, ROUND_MS] = IS_QUICK ? [3, 500] : [5, 2000];
const VALUE = "x".repeat(200);
const BATCH_KEYS = 250;
const SERVERS = {
  "dayfly up": [setting("DAYFLY"), "up", "--json"],
  "dayfly-embedded": [process.execPath, join(import.meta.dirname, "../bin/serve.js")],
};

const scratch = mkdtempSync(join(tmpdir(), "dayfly-bench-"));
process.on("exit", () => rmSync(scratch, { recursive: true }));
const newDirectory = () => mkdtempSync(join(scratch, "data-"));
const median = (numbers) => numbers.toSorted((a, b) => a - b)[numbers.length >> 1];
const format = (number) => number.toLocaleString("en-US", { maximumSignificantDigits: 3 });
const printRow = (...cells) => console.log(`| ${cells.join(" | ")} |`);

/** Starts a server under strace. `usage` returns its flushes and the bytes that reached the disk. */
async function startTraced(command) {
  const trace = join(newDirectory(), "flushes");
  const tracing = ["-f", "--seccomp-bpf", "-e", "trace=fsync,fdatasync,syncfs", "-o", trace];
  const settings = { DAYFLY_DATA: newDirectory(), DAYFLY_LISTEN: "127.0.0.1:0", DAYFLY_STORE_MIB: "128" };
  const tracer = await start({ after() {} }, "strace", [...tracing, ...command], {
    env: { ...process.env, ...settings },
  });
  const pid = parseInt(readFileSync(`/proc/${tracer.pid}/task/${tracer.pid}/children`, "utf8"));
  const usage = () => [
    readFileSync(trace, "utf8").match(/sync(fs)?\(/g).length,
    Number(/^write_bytes: (\d+)/m.exec(readFileSync(`/proc/${pid}/io`, "utf8"))[1]),
  ];
  return { url: tracer.url, usage, stop: () => (process.kill(pid, "SIGKILL"), tracer.kill()) };
}

/** Returns the flushes and bytes per write. There are enough writes to replace the state on disk. */
async function costOfLoneWrite(command, keys) {
  const server = await startTraced(command);
  const db = new Dayfly(server.url);
  for (let first = 0; first < keys; first += BATCH_KEYS) {
    await db.batch(
      Array.from({ length: BATCH_KEYS }, (_, at) => ({ type: "lwwregister", key: `k${first + at}`, set: VALUE })),
    );
  }
  await fetch(`${server.url}/v1/save`, { method: "POST" });
  const [before, writes] = [server.usage(), Math.max(5000, IS_QUICK ? 0 : keys / 3)];
  for (let at = 0; at < writes; at++) await db.lwwregister(`k${(at * 7919) % keys}`).set(VALUE);
  const cost = server.usage().map((total, at) => (total - before[at]) / writes);
  await server.stop();
  return cost;
}

async function callsPerSecond(call, callers) {
  let calls = 0;
  const began = performance.now();
  const caller = async (_, number) => {
    for (; performance.now() < began + ROUND_MS; calls++) await call(`n${number}`);
  };
  await Promise.all(Array.from({ length: callers }, caller));
  return (1000 * calls) / (performance.now() - began);
}

async function printIncrements() {
  const server = await startRedis("--appendonly", "yes", "--appendfsync", "always", "--dir", newDirectory());
  const databases = await Promise.all([newDirectory(), ":memory:"].map((data) => connect({ data, env: {} })));
  const calls = [...databases.map((db) => (key) => db.gcounter(key).increment()), (key) => server.redis.incr(key)];
  printRow("increments a second", "directory", "memory", "ioredis, appendfsync always");
  printRow("---", "---", "---", "---");
  for (const callers of [1, 64]) {
    const rates = calls.map(() => []);
    for (let round = 0; round < ROUNDS; round++) {
      for (const [at, call] of calls.entries()) rates[at].push(await callsPerSecond(call, callers));
    }
    printRow(`${callers} at a time`, ...rates.map(median).map(format));
  }
  await Promise.all([server.stop(), ...databases.map((db) => db.close())]);
}

await printIncrements();
console.log();
printRow("a lone write of 200 bytes", "keys", "flushes", "kB");
printRow("---", "---", "---", "---");
for (const [name, command] of Object.entries(SERVERS)) {
  for (const keys of [2000, 200_000]) {
    const [flushes, bytes] = await costOfLoneWrite(command, keys);
    printRow(name, format(keys), format(flushes), format(bytes / 1000));
  }
}
