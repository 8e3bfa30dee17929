// Transpiles a component to core modules and JavaScript bindings.

import { transpile } from "@bytecodealliance/jco";
import { transformSync } from "esbuild";

/**
 * jco's bindings allocate for each string and look up `memory.buffer` for each field, which a read
 * cannot afford. These rules redirect their memory accesses to src/memory.js.
 * @type {[RegExp, string][]}
 */
const REWRITES = [
  [/^export function instantiate.*$/gm, "$&\n\tconst guest = new GuestMemory();"],
  [/^\t*memory0 = .*;$/gm, "$&\n\t\tguest.attach(memory0);"],
  [/dataView\(\w+, memory0\)/g, "guest.view()"],
  [/_decodeUtf8\(\w+, \w+, new Uint8Array\(buffer\d+, (\w+), (\w+)\)\)/g, "guest.readString($1, $2)"],
  [
    /var encodeRes = _utf8AllocateAndEncode\(\w+, (\w+), (\w+), memory0\);\s*(var \w+ =) encodeRes\.ptr;/g,
    "$3 guest.writeString($1, $2);",
  ],
  [/encodeRes\.len;/g, "guest.writtenBytes;"],
  [/new Uint8Array\(memory0\.buffer, (\w+), (\w+)\)\.slice\(\)/g, "guest.readBytes($1, $2)"],
  [
    /let valData(\d+);\s*let valLenBytes\1 = len\1 \* 1;[^]*?\.set\(valData\1\);\s*}/g,
    "guest.writeBytes(val$1, ptr$1);",
  ],
  // These checks guard against a foreign component that passes invalid pointers, or that calls an
  // import while it allocates. Both components are our own.
  [/^\t*var buffer(\d+) = memory0\.buffer;\n.*buffer\1\.byteLength.*\n/gm, ""],
  [/^\t*{\n\t*let remaining = memory0\.buffer.*\n.*\n\t*}\n/gm, ""],
  [/^\t*if \(.*memory0\.buffer\.byteLength.*\n/gm, ""],
  [/^\t*try {\n.*WebAssembly\.promising.*\n\t*} catch {}\n/gm, ""],
  [/= guardCannotLeave\(\w+, 0, (.*), ![01]\);$/gm, "= $1;"],
  [/^\t*_checkMayLeave\(.*\n/gm, ""],
];

/** Between the two components, strings and bytes are copied directly, without being decoded. */
const SPAN_METHODS = { readString: "span", readBytes: "span", writeString: "writeSpan", writeBytes: "copySpan" };
const useSpans = (/** @type {string} */ code) => code.replace(/(?<=guest\.)\w+/g, (name) => SPAN_METHODS[name] ?? name);

/** The link consists of the runtime component's imports (trampolines) and the replica's exports. */
const LINK_REWRITES = {
  host: [[/^\t\tlet _trampoline\d+ = function.*?^\t\t};/gms, useSpans]],
  replica: [
    [/guest\.\w+/g, useSpans],
    [/(postReturn\d+)\(ret\);/g, "guest.keepResult($1, ret);"],
    [/^\t*let callerFailure = /gm, "guest.freeResult();\n$&"],
  ],
};

/**
 * @param {"host" | "replica"} name
 * @param {Uint8Array} component
 */
export async function transpileComponent(name, component) {
  const options = { name, instantiation: "sync", wasiShim: false, perfSyncFastPath: true };
  const { files, syncFastPathBlocker } = await transpile(component, options);
  if (syncFastPathBlocker) throw new Error(`each call to ${name} would create a task: ${syncFastPathBlocker}`);
  let bindings = Buffer.from(files[`${name}.js`]).toString();
  for (const [pattern, replacement] of [...REWRITES, ...LINK_REWRITES[name]]) {
    if (bindings.search(pattern) < 0) throw new Error(`jco's bindings for ${name} no longer contain ${pattern}`);
    bindings = bindings.replace(pattern, replacement);
  }
  const missed = /_decodeUtf8\(|_utf8AllocateAndEncode\(|valLenBytes\d+ = \w+ \* 1;/.exec(bindings);
  if (missed) throw new Error(`jco's bindings for ${name} access memory in a new way: ${missed[0]}`);
  // Less text loads faster. Names stay, for stack traces.
  const { code } = transformSync(bindings, { format: "esm", treeShaking: true, minifyWhitespace: true });
  return {
    bindings: `import { GuestMemory } from "../src/memory.js";\n${code}`,
    modules: Object.entries(files).filter(([file]) => file.endsWith(".wasm")),
  };
}
