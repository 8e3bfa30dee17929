// Loads the components in a Worker.

import { modules, replicaHash } from "../generated/compiled.js";
import { linkComponents } from "../src/link.js";
import { realNow } from "./real-time.js";

/** Unlike the timers, the wall clock follows a test's fake clock, so that TTLs can pass. */
const wallMs = () => Math.max(0, Math.floor(Date.now()));
let lastNs = 0n;

/**
 * Starts a runtime, or throws if a setting is invalid.
 * @param {Record<string, string>} variables
 * @param {"reader" | "owner" | "only-writer"} role
 */
export function startRuntime(variables, role) {
  /** @type {WebAssembly.Memory[]} */
  const memories = [];
  const runtime = linkComponents({
    compile: (file) => modules.get(file),
    instantiate(module, imports) {
      const instance = new WebAssembly.Instance(module, imports);
      if (instance.exports.memory instanceof WebAssembly.Memory) memories.push(instance.exports.memory);
      return instance;
    },
    clock: { read: wallMs, readForReplica: wallMs },
    steadyNs,
    randomU64: () => crypto.getRandomValues(new BigUint64Array(1))[0],
  });
  const identity = { host: "workers", componentHash: replicaHash };
  runtime.start({
    ...identity,
    settings: [],
    environment: Object.entries(variables),
    scheduling: role === "reader" ? "continuous" : "invocations",
    transport: "library",
  });
  runtime.useHome(role);
  return { runtime, memoryBytes: () => memories.reduce((sum, { buffer }) => sum + buffer.byteLength, 0) };
}

/**
 * On Cloudflare, time advances only at I/O. Readings must differ anyway, because the runtime
 * compares them to decide whether a read of the log began before or after a request.
 */
function steadyNs() {
  const now = BigInt(realNow()) * 1_000_000n;
  return (lastNs = now > lastNs ? now : lastNs + 1n);
}
