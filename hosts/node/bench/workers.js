// Measures Dayfly in workerd beside a plain Durable Object counter. It needs Linux.

import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { awaitLocalReads, fill, INSPECTED, memoryMeter, times } from "../test/workers/fixtures.js";
import { deploy, OPEN } from "../test/workers/workerd.js";

const SHARE = process.argv.includes("--quick") ? 0.1 : 1;
const CALLS = {
  "plain write": ["plain", "increment"],
  "Dayfly write": ["increment", "n"],
  "plain read": ["plain", "read"],
  "Dayfly read": ["get", "n"],
  "Dayfly read, isolate replica": ["getLocally", "n"],
};
const cleanups = [];
const context = { after: (cleanup) => cleanups.push(cleanup) };

const percentile = (values, share) => values.toSorted((a, b) => a - b)[Math.floor(values.length * share)].toFixed(2);
const megabytes = (bytes) => `${Math.round(bytes / 1e6)} MB`;

async function timed(action) {
  const began = performance.now();
  await action();
  return performance.now() - began;
}

async function compareCalls() {
  const { edge } = await deploy(context);
  edge.connection = "keep-alive";
  await awaitLocalReads(edge);
  const rows = {};
  // The first round warms up.
  for (const [name, call] of [...Object.entries(CALLS), ...Object.entries(CALLS)]) {
    const latencies = [];
    while (latencies.length < 1000 * SHARE) latencies.push(await timed(() => edge.run(...call)));
    const loop = async () => {
      for (let count = 0; count < 100 * SHARE; count++) await edge.run(...call);
    };
    const perSecond = Math.round((32 * 100 * SHARE * 1000) / (await timed(() => times(32, loop))));
    rows[name] = { "p50 ms": percentile(latencies, 0.5), "p99 ms": percentile(latencies, 0.99), perSecond };
  }
  console.table(rows);
}

async function measureDistance() {
  const { edges } = await deploy(context, { edges: 6, vars: { REPLICA: true, DELAY_MS: 200 } });
  const latencies = [];
  await times(edges.length, async (index) => {
    for (let count = 0; count < 40 * SHARE; count++) {
      const [ms] = await Promise.all([timed(() => edges[index].run("incrementAndGet", "n")), sleep(1000)]);
      latencies.push(ms);
    }
  });
  const [median, tail] = [percentile(latencies, 0.5), percentile(latencies, 0.99)];
  console.log(`a write and a read at six isolates, 200 ms away: p50 ${median} ms, p99 ${tail} ms`);
}

async function compareBatches() {
  const { edge } = await deploy(context);
  edge.connection = "keep-alive";
  const [callers, batches, size] = [8, 50 * SHARE, 100];
  // The first round warms up.
  for (const action of ["plainMany", "incrementMany", "plainMany", "incrementMany"]) {
    const loop = async (caller) => {
      for (let count = 0; count < batches; count++) await edge.run(action, size, caller * size);
    };
    const perSecond = Math.round((callers * batches * size * 1000) / (await timed(() => times(callers, loop))));
    console.log(`${action}: ${perSecond} increments a second, in batches of ${size}`);
  }
}

async function measureFullStore(valueBytes) {
  const deployment = await deploy(context, { edges: 0, vars: OPEN, flags: INSPECTED });
  const { home, restart, pid } = deployment;
  const { count } = await fill((batch) => home.run("db", "batch", batch), valueBytes);
  await restart();
  const cpuMs = () => Math.round(parseInt(readFileSync(`/proc/${pid()}/schedstat`, "utf8")) / 1e6);
  const startupMs = cpuMs();
  await home.run("get", "n");
  console.log(`${count} values: ${startupMs} ms of CPU to start workerd, ${cpuMs() - startupMs} ms to load the home`);
  const snapshotMs = await timed(() => fetch(`${home.url}/v1/snapshot`, { method: "POST" }));
  const { wasm, script } = await (await memoryMeter(context, deployment))();
  const memory = `WebAssembly ${megabytes(wasm)}, JavaScript ${megabytes(script)}`;
  console.log(`  after a snapshot of ${Math.round(snapshotMs)} ms: ${memory}`);
}

try {
  await compareCalls();
  await compareBatches();
  await measureDistance();
  for (const valueBytes of [16, 20_000]) await measureFullStore(valueBytes);
} finally {
  for (const cleanup of cleanups) await cleanup();
}
