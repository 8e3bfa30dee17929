// Loads the components in a Worker.

import { modules, replicaHash } from "../generated/compiled.js";
import { linkComponents } from "../src/link.js";

let lastNs = 0n;

/**
 * Starts a runtime, or throws if a setting is invalid.
 * @param {Record<string, string>} variables
 * @param {"continuous" | "invocations"} scheduling
 */
export function startRuntime(variables, scheduling) {
  const runtime = linkComponents({
    compile: (file) => modules.get(file),
    clock: { read: Date.now, readForReplica: Date.now },
    steadyNs,
    randomU64: () => crypto.getRandomValues(new BigUint64Array(1))[0],
  });
  const identity = { host: "workers", componentHash: replicaHash };
  runtime.start({
    ...identity,
    settings: [],
    environment: Object.entries(variables),
    scheduling,
    transport: "library",
  });
  return runtime;
}

/**
 * On Cloudflare, time advances only at I/O. Readings must differ anyway, because the runtime
 * compares them to decide whether a read of the log began before or after a request.
 */
function steadyNs() {
  const now = BigInt(Math.floor(performance.now())) * 1_000_000n;
  return (lastNs = now > lastNs ? now : lastNs + 1n);
}
