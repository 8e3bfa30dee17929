// Keeps a read from waiting for earlier writes that a broker outage holds up.

import { timing } from "../base/time.js";
import { FRESH_HEADER } from "./fresh.js";

/**
 * @typedef {import("./cluster.js").Call} Call
 * @typedef {import("./cluster.js").Cluster} Cluster
 * @typedef {import("../wire/exchanges.js").Success} Success
 */

/** How long a read waits before each check for an outage. */
const PAUSE_MS = 1000;
const CHECK_MS = 5000;

/**
 * Returns the result of `ordered`, unless the replica first reports an outage. It then returns the
 * value that the replica has.
 * @param {Cluster} cluster
 * @param {Call} read
 * @param {Promise<Success>} ordered
 * @returns {Promise<Success>}
 */
export function passInOutage(cluster, read, ordered) {
  return new Promise((resolve, reject) => {
    /** @type {AbortController | undefined} */
    let checking;
    const check = async () => {
      const { signal } = (checking = new AbortController());
      const result = await readInOutage(cluster, read, signal).catch(() => undefined);
      read.hasPassed = result !== undefined;
      if (result) resolve(result);
      else if (!signal.aborted) cancelTimer = timing.startTimer(check, PAUSE_MS);
    };
    let cancelTimer = timing.startTimer(check, PAUSE_MS);
    ordered.then(resolve, reject).finally(() => {
      cancelTimer();
      checking?.abort();
    });
  });
}

/** A best-effort read is not fresh only if the replica cannot reach the broker or the combiner. */
async function readInOutage(
  /** @type {Cluster} */ cluster,
  /** @type {Call} */ read,
  /** @type {AbortSignal} */ signal,
) {
  const headers = new Map(read.headers).set(FRESH_HEADER, "best-effort");
  const call = { ...read, headers, ticket: undefined, isQueued: false, mayGroup: true };
  await cluster.authorize(headers, CHECK_MS, signal);
  cluster.attachSession(call);
  const result = await cluster.attempt(cluster.urls[cluster.current], call, CHECK_MS, 0, signal);
  return !result.error && result.headers.get(FRESH_HEADER) === "false" ? result : undefined;
}
