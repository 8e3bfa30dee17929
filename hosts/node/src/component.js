// Instantiates the replica and the runtime component, and links them in JavaScript. Composing them
// ahead of time would need WebAssembly's multiple memories, which Node 20 lacks.

import { readFileSync } from "node:fs";
import { join } from "node:path";
import { directory } from "../generated/assets.cjs";
import { instantiate as instantiateHost } from "../generated/host.js";
import { instantiate as instantiateReplica } from "../generated/replica.js";
import { loadInlined, loadZlib } from "./lazy.cjs";
import { steadyMs } from "./real-time.js";
import { randomU64 } from "./snapstart.js";

/** @typedef {Record<string, (...all: any[]) => any>} Runtime The functions of wit/runtime/runtime.wit. */

/**
 * The compiled code, which all instances share.
 * @type {Map<string, WebAssembly.Module>}
 */
const modules = new Map();

/**
 * @param {import("./wall-clock.js").WallClock} clock
 * @returns {Runtime}
 */
export function instantiate(clock) {
  const exports = Object.entries(
    instantiateReplica(
      compile,
      wasi(() => clock.readForReplica()),
    ),
  );
  const imports = Object.fromEntries(exports.map(([name, functions]) => [name.split("@")[0], functions]));
  return /** @type {any} */ (instantiateHost(compile, { ...imports, ...wasi(() => clock.read()) })).runtime;
}

function wasi(/** @type {() => number} */ wallMs) {
  return {
    "wasi:clocks/wall-clock": {
      now() {
        const ms = wallMs();
        return { seconds: BigInt(Math.floor(ms / 1000)), nanoseconds: (ms % 1000) * 1e6 };
      },
    },
    "wasi:clocks/monotonic-clock": { now: () => BigInt(Math.floor(steadyMs() * 1e6)) },
    "wasi:random/random": { getRandomU64: randomU64 },
  };
}

function compile(/** @type {string} */ file) {
  if (!modules.has(file)) modules.set(file, new WebAssembly.Module(readModule(file)));
  return modules.get(file);
}

/** Bundlers and file tracers keep only JavaScript. The inlined copy serves them, but loads slower. */
function readModule(/** @type {string} */ file) {
  try {
    if (directory) return readFileSync(/* turbopackIgnore: true */ join(/* turbopackIgnore: true */ directory, file));
  } catch (/** @type {any} */ error) {
    if (error.code !== "ENOENT") throw error;
  }
  return loadZlib().inflateSync(Buffer.from(loadInlined()[file], "base64"), { chunkSize: 1 << 20 });
}
