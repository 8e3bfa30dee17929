// Instantiates the replica and the runtime component, and links them in JavaScript. Composing them
// ahead of time would make jco create a task for every call, which a read cannot afford.

import { instantiate as instantiateHost } from "../generated/host.js";
import { instantiate as instantiateReplica } from "../generated/replica.js";

/**
 * @typedef {Record<string, (...all: any[]) => any>} Runtime The functions of wit/runtime/runtime.wit.
 *
 * @typedef {object} Platform
 * @property {(file: string) => WebAssembly.Module | undefined} compile
 * @property {(module: WebAssembly.Module, imports: any) => WebAssembly.Instance} [instantiate]
 * @property {{read(): number, readForReplica(): number}} clock The wall clock, in Unix milliseconds.
 * @property {() => bigint} steadyNs
 * @property {() => bigint} randomU64
 */

/** @returns {Runtime} */
export function linkComponents(/** @type {Platform} */ platform) {
  const { compile, instantiate, clock } = platform;
  const replicaWasi = wasi(platform, () => clock.readForReplica());
  const exports = Object.entries(instantiateReplica(compile, replicaWasi, instantiate));
  const imports = Object.fromEntries(exports.map(([name, functions]) => [name.split("@")[0], functions]));
  const hostWasi = wasi(platform, () => clock.read());
  return /** @type {any} */ (instantiateHost(compile, { ...imports, ...hostWasi }, instantiate)).runtime;
}

function wasi(/** @type {Platform} */ { steadyNs, randomU64 }, /** @type {() => number} */ wallMs) {
  return {
    "wasi:clocks/wall-clock": {
      now() {
        const ms = wallMs();
        return { seconds: BigInt(Math.floor(ms / 1000)), nanoseconds: (ms % 1000) * 1e6 };
      },
    },
    "wasi:clocks/monotonic-clock": { now: steadyNs },
    "wasi:random/random": { getRandomU64: randomU64 },
  };
}
