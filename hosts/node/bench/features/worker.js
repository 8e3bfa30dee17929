// Runs the jobs of one interface. Usage: worker.js INTERFACE URL
//
// Each line of its input is a JSON request, to which it responds with one line:
//   {fill: Data}      stores data
//   {prepare: Case}   responds whether the interface has this job
//   {ms: number}      repeats the call for that long, at least once, and responds with their number

import { createInterface } from "node:readline";
import { connect } from "dayfly-embedded";
import { Redis } from "ioredis";
import { Dayfly } from "../../../../clients/js/src/index.js";
import { clusterName } from "../../../../clients/js/test/servers.js";
import { range } from "./cases.js";
import { dayflyCommands, redisCommands } from "./command-jobs.js";
import { dayflyJobs, fillDayfly } from "./dayfly-jobs.js";
import { fillRedis, redisJobs } from "./redis-jobs.js";

const [name, url] = process.argv.slice(2);
const ofDayfly = (db) => ({ jobs: dayflyJobs(db), fill: (data) => fillDayfly(db, data) });
const ofRedis = (redis) => ({ jobs: redisJobs(redis), fill: (data) => fillRedis(redis, data) });
const INTERFACES = {
  embedded: async () => ofDayfly(await connect({ broker: url, cluster: clusterName(), logLevel: "error" })),
  client: () => ofDayfly(new Dayfly(url)),
  CLI: () => ({ jobs: dayflyCommands(url) }),
  ioredis: () => ofRedis(new Redis(url)),
  "redis-cli": () => ({ jobs: redisCommands(url) }),
};

async function repeat({ call, callers }, ms) {
  const end = performance.now() + ms;
  let calls = 0;
  const loop = async () => {
    do await call();
    while ((calls++, performance.now() < end));
  };
  await Promise.all(range(callers).map(loop));
  return calls;
}

const { jobs, fill } = await INTERFACES[name]();
let current;

async function prepare(job) {
  current?.stop.abort();
  const stop = new AbortController();
  const callers = fill ? job.callers : 1;
  current = { call: await jobs[job.kind]?.(job, stop.signal), callers, stop };
  return current.call !== undefined;
}

for await (const line of createInterface(process.stdin)) {
  const request = JSON.parse(line);
  if (request.fill) await fill(request.fill);
  const response = request.fill
    ? true
    : await (request.prepare ? prepare(request.prepare) : repeat(current, request.ms));
  console.log(JSON.stringify(response));
}
process.exit();
