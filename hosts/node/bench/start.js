// Compares the CPU time of a process that loads the package, writes a key and reads it with that of
// one that uses ioredis. `cargo xtask bench embedded/start` runs it.

import { execFileSync } from "node:child_process";
import { clusterName } from "../../../clients/js/test/servers.js";
import { startRedis } from "./redis.js";

const ROUNDS = process.argv.includes("--quick") ? 3 : 9;
const BROKER = process.env.DAYFLY_TEST_BROKER;

const { redis, stop } = await startRedis();

/** @type {(options: object) => string[]} */
const embedded = (options) => [
  'const { connect } = await import("dayfly-embedded")',
  `const db = await connect(${JSON.stringify({ ...options, env: {}, logLevel: "error" })})`,
  'await db.lwwregister("k").set("v"); await db.lwwregister("k").get()',
  "await db.close()",
];

/**
 * Each case returns the code that imports, connects, writes and reads, and closes.
 * @type {Record<string, () => string[]>}
 */
const CASES = {
  ioredis: () => [
    'const { Redis } = await import("ioredis")',
    `const redis = new Redis(${redis.options.port}, "127.0.0.1", { lazyConnect: true }); await redis.connect()`,
    'await redis.set("k", "v"); await redis.get("k")',
    "await redis.quit()",
  ],
  "embedded, in memory": () => embedded({}),
  ...(BROKER && { "embedded, with a broker": () => embedded({ broker: BROKER, cluster: clusterName() }) }),
};

/** Returns the CPU time in ms of each step but the last, and their sum. Node's start is excluded. */
function measure(/** @type {string[]} */ steps) {
  const marked = steps.map((step) => `marks.push(process.cpuUsage()); ${step};`);
  const script = `const marks = []; ${marked.join(" ")} console.log(JSON.stringify(marks));`;
  const options = { cwd: new URL("..", import.meta.url), encoding: "utf8" };
  const output = execFileSync(process.execPath, ["--input-type=module", "-e", script], options);
  const marks = JSON.parse(output).map(({ user, system }) => (user + system) / 1000);
  return [...marks.slice(1).map((mark, at) => mark - marks[at]), marks.at(-1) - marks[0]];
}

// The cases alternate, so that other load on the machine affects them alike.
const rounds = Array.from({ length: ROUNDS }, () => Object.values(CASES).map((steps) => measure(steps())));
/** @type {(row: number, column: number) => number} */
const median = (row, column) => rounds.map((round) => round[row][column]).sort((a, b) => a - b)[ROUNDS >> 1];
console.log(
  "| CPU time | import | connect | write and read | total | relative to ioredis |\n|---|---|---|---|---|---|",
);
for (const [row, name] of Object.keys(CASES).entries()) {
  const figures = [0, 1, 2, 3].map((column) => `${median(row, column).toFixed(0)} ms`);
  console.log(`| ${name} | ${figures.join(" | ")} | ${(median(row, 3) / median(0, 3)).toFixed(1)} |`);
}
await stop();
