// Times each feature through each interface, beside the same job with Redis.
// `cargo xtask bench features` runs it, and `features/TEXT` only the jobs whose name has that text.

import { parseArgs } from "node:util";
import { CASES } from "./cases.js";
import { cpuTime, startInterfaces } from "./processes.js";

const { values, positionals } = parseArgs({ options: { quick: { type: "boolean" } }, allowPositionals: true });
const filter = positionals[0]?.replace(/^features\/?/, "") ?? "";
const [ROUNDS, ROUND_MS] = values.quick ? [1, 100] : [3, 300];
// The largest jobs exceed the default. Each replica reads this setting.
process.env.DAYFLY_STORE_MIB = "400";

const median = (numbers) => numbers.toSorted((a, b) => a - b)[numbers.length >> 1];
const geometricMean = (numbers) => Math.exp(numbers.reduce((sum, it) => sum + Math.log(it), 0) / numbers.length);
const format = (number) => number.toLocaleString("en-US", { maximumSignificantDigits: 2 });
const printRow = (cells) => console.log(`| ${cells.join(" | ")} |`);

async function fill({ filler }, { data, isRefilled }) {
  if (!data || (filler.filled.has(data.name) && !isRefilled)) return;
  await filler.ask({ fill: data });
  filler.filled.add(data.name);
}

/** Returns the CPU time and the elapsed time per call, in microseconds. */
async function timeRound(worker, job) {
  await fill(worker, job);
  const cpu = () => worker.pids.reduce((sum, pid) => sum + cpuTime(pid), 0);
  const [before, began] = [cpu(), performance.now()];
  const calls = await worker.ask({ ms: job.isRefilled ? 0 : ROUND_MS });
  const elapsed = (performance.now() - began) * 1000;
  return { cpu: (cpu() - before) / calls, elapsed: elapsed / calls };
}

/** Returns the median times of each worker that has the job. */
async function timeJob(interfaces, job) {
  const rounds = new Map();
  for (const { worker, baseline } of interfaces) {
    for (const it of [worker, baseline].filter((other) => !rounds.has(other))) {
      if (!job.isRefilled) await fill(it, job);
      if (!(await it.ask({ prepare: job }))) break;
      rounds.set(it, []);
    }
  }
  // The workers alternate, so that other load on the machine affects them alike. Round 0 warms up.
  for (let round = 0; round <= ROUNDS; round++) {
    for (const [worker, times] of rounds) times[Math.max(0, round - 1)] = await timeRound(worker, job);
  }
  const medians = (times) => ({
    cpu: median(times.map((it) => it.cpu)),
    elapsed: median(times.map((it) => it.elapsed)),
  });
  return new Map([...rounds].map(([worker, times]) => [worker, medians(times)]));
}

/** Prints a row for each job, and returns the ratios to Redis of each interface. */
async function printJobs(interfaces, jobs) {
  const ratios = interfaces.map(() => []);
  for (const job of jobs) {
    const times = await timeJob(interfaces, job);
    const cells = interfaces.map(({ worker, baseline }, at) => {
      const [own, redis] = [times.get(worker), times.get(baseline)];
      if (!own) return "";
      const ratio = { cpu: own.cpu / redis.cpu, elapsed: own.elapsed / redis.elapsed };
      ratios[at].push(ratio);
      return `${format(own.elapsed)} µs, ${format(ratio.elapsed)} / ${format(ratio.cpu)}`;
    });
    printRow([job.name, ...cells]);
  }
  return ratios;
}

async function printTable(title, isDistant) {
  const jobs = CASES.filter((job) => job.name.includes(filter) && (job.isDistant || !isDistant));
  if (jobs.length === 0) return;
  await using stops = new AsyncDisposableStack();
  const interfaces = await startInterfaces({ after: (stop) => stops.defer(stop) }, isDistant);
  console.log();
  printRow([title, ...interfaces.map(({ worker }) => worker.name)]);
  printRow(["---", ...interfaces.map(() => "---")]);
  const ratios = await printJobs(interfaces, jobs);
  const means = (all) => ["elapsed", "cpu"].map((figure) => format(geometricMean(all.map((it) => it[figure]))));
  printRow(["geometric mean", ...ratios.map((all) => (all.length > 0 ? means(all).join(" / ") : ""))]);
}

console.log("Each cell has the elapsed time per call, and the elapsed / CPU time relative to Redis.");
await printTable("on one machine", false);
await printTable("with a round trip of 1 ms", true);
