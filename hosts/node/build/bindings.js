// Transpiles a component to core modules and JavaScript bindings.
//
// jco is pinned to a version from before asynchronous components. Current versions create a task
// for every call, which these components do not need and a read cannot afford.

import { transpile } from "@bytecodealliance/jco";

/**
 * Redirects the bindings' memory accesses to src/memory.js.
 * @type {[RegExp, string][]}
 */
const REWRITES = [
  [/^export function instantiate.*$/gm, "$&\n  const guest = new GuestMemory();"],
  [/^\s*memory0 = .*;$/gm, "$&\n    guest.attach(memory0);"],
  [/dataView\(memory0\)/g, "guest.view()"],
  [/utf8Decoder\.decode\(new Uint8Array\(memory0\.buffer, (\w+), (\w+)\)\)/g, "guest.readString($1, $2)"],
  [/= utf8Encode\((.+), (realloc\d+), memory0\)/g, "= guest.writeString($1, $2)"],
  [/= utf8EncodedLen;/g, "= guest.writtenBytes;"],
  [/new Uint8Array\(memory0\.buffer\.slice\((\w+), \1 \+ (\w+) \* 1\)\)/g, "guest.readBytes($1, $2)"],
  [
    /var (src\d+) = new Uint8Array\((\w+)\.buffer .* \* 1\);\s*\(new Uint8Array\(memory0\.buffer, (\w+), .*\.set\(\1\);/g,
    "guest.writeBytes($2, $3);",
  ],
];

/** Between the two components, strings and bytes are copied directly, without being decoded. */
const SPAN_METHODS = { readString: "span", readBytes: "span", writeString: "writeSpan", writeBytes: "copySpan" };
const useSpans = (/** @type {string} */ code) => code.replace(/(?<=guest\.)\w+/g, (name) => SPAN_METHODS[name] ?? name);

/** The link consists of the runtime component's imports (trampolines) and the replica's exports. */
const LINK_REWRITES = {
  host: [[/^ {4}function trampoline.*?^ {4}}/gms, useSpans]],
  replica: [
    [/guest\.\w+/g, useSpans],
    [/(postReturn\d+)\(ret\);/g, "guest.keepResult($1, ret);"],
    [/^ {4}function (?!trampoline).*{$/gm, "$&\n      guest.freeResult();"],
  ],
};

/**
 * @param {"host" | "replica"} name
 * @param {Uint8Array} component
 */
export async function transpileComponent(name, component) {
  const { files } = await transpile(component, { name, instantiation: "sync", wasiShim: false });
  let bindings = Buffer.from(files[`${name}.js`]).toString();
  for (const [pattern, replacement] of [...REWRITES, ...LINK_REWRITES[name]]) {
    if (bindings.search(pattern) < 0) throw new Error(`jco's bindings for ${name} no longer contain ${pattern}`);
    bindings = bindings.replace(pattern, replacement);
  }
  if (bindings.includes("= utf8Encode(")) throw new Error(`jco's bindings for ${name} encode strings in a new way`);
  return {
    bindings: `import { GuestMemory } from "../src/memory.js";\n${bindings}`,
    modules: Object.entries(files).filter(([file]) => file.endsWith(".wasm")),
  };
}
