// Instantiates the replica and the runtime component, and links them in JavaScript. Composing them
// ahead of time would need WebAssembly's multiple memories, which Node 20 lacks.

import { readFileSync } from "node:fs";
import { join } from "node:path";
import { directory } from "../generated/assets.cjs";
import { instantiate as instantiateHost } from "../generated/host.js";
import { instantiate as instantiateReplica } from "../generated/replica.js";
import { randomU64 } from "./snapstart.js";

/** @typedef {Record<string, (...all: any[]) => any>} Runtime The functions of wit/runtime/runtime.wit. */

const WASI = {
  "wasi:clocks/wall-clock": {
    now() {
      const ms = Date.now();
      return { seconds: BigInt(Math.floor(ms / 1000)), nanoseconds: (ms % 1000) * 1e6 };
    },
  },
  "wasi:clocks/monotonic-clock": { now: process.hrtime.bigint },
  "wasi:random/random": { getRandomU64: randomU64 },
};

/**
 * The compiled code, which all instances share.
 * @type {Map<string, WebAssembly.Module>}
 */
const modules = new Map();

/** @returns {Runtime} */
export function instantiate() {
  const exports = Object.entries(instantiateReplica(compile, WASI));
  const imports = Object.fromEntries(exports.map(([name, functions]) => [name.split("@")[0], functions]));
  return /** @type {any} */ (instantiateHost(compile, { ...imports, ...WASI })).runtime;
}

function compile(/** @type {string} */ file) {
  if (!modules.has(file)) modules.set(file, new WebAssembly.Module(readFileSync(join(directory, file))));
  return modules.get(file);
}
