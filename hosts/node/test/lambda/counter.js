// A Lambda function that uses one counter of an embedded replica. See tests/src/counter.rs.

import { setTimeout as sleep } from "node:timers/promises";

import { connect } from "../../src/index.js";
import { serveInvocations } from "./runtime.js";

const db = await connect();

/** @param {{op: string, goal: number, work_ms?: number, timeout_ms?: number}} event */
async function handler(event) {
  const [counter, options] = [db.gcounter("n"), { deadlineMs: event.timeout_ms ?? 30_000 }];
  let value = null;
  try {
    if (event.op === "read") value = await counter.get(options);
    else if (event.op === "write") value = await counter.increment(1, options);
    else if (event.op === "until") value = await counter.until(event.goal, options);
  } catch (error) {
    return { error: String(error) };
  }
  if (event.work_ms) await sleep(event.work_ms);
  return { value };
}

await serveInvocations(process.argv[2] === "wrapped" ? db.lambda(handler) : handler);
