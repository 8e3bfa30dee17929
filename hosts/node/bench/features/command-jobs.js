// The jobs with `dayfly` and `redis-cli`. Each returns the call to time.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { anyKey, newItem, range, record, WRITTEN } from "./cases.js";

const run = (program, args, input) => execFileSync(program, args, { input, encoding: "utf8", maxBuffer: Infinity });

export function dayflyCommands(url) {
  const dayfly = (args, input) => run(process.env.DAYFLY, [...args, "--url", url], input);
  return {
    get: (job) => () => assert.match(dayfly(["get", "lwwregister", anyKey(job.data)]), /items/),
    increment: () => () => dayfly(["update", "gcounter", `counts/${anyKey(WRITTEN)}`, "increment"]),
    add: (job) => () => dayfly(["update", "orset", job.data.name, "add", newItem(), "--minimal"]),
    load({ count, bytes }) {
      const line = (at) => JSON.stringify({ type: "lwwregister", key: `loaded/${at}`, set: record(bytes) });
      const lines = range(count).map(line).join("\n");
      return () => dayfly(["load", "--quiet", "-"], lines);
    },
  };
}

export function redisCommands(url) {
  const redis = (args, input) => run("redis-cli", ["-u", url, ...args], input);
  return {
    get: (job) => () => assert.match(redis(["get", anyKey(job.data)]), /items/),
    increment: () => () => redis(["incr", `counts/${anyKey(WRITTEN)}`]),
    add: (job) => () => redis(["sadd", job.data.name, newItem()]),
    load({ count, bytes }) {
      const line = (at) => `set loaded/${at} '${JSON.stringify(record(bytes))}'\r\n`;
      const lines = range(count).map(line).join("");
      return () => assert.match(redis(["--pipe"], lines), /errors: 0/);
    },
  };
}
