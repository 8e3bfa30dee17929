// Loads the components in Node.

import { readFileSync } from "node:fs";
import { join } from "node:path";
import { directory } from "../generated/assets.cjs";
import { loadInlined, loadZlib } from "./lazy.cjs";
import { linkComponents } from "./link.js";
import { steadyMs } from "./real-time.js";
import { randomU64 } from "./snapstart.js";

/**
 * The compiled code, which all instances share.
 * @type {Map<string, WebAssembly.Module>}
 */
const modules = new Map();

export function instantiate(/** @type {import("./wall-clock.js").WallClock} */ clock) {
  return linkComponents({ compile, clock, steadyNs: () => BigInt(Math.floor(steadyMs() * 1e6)), randomU64 });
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
