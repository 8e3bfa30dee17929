// Writes generated/ (the transpiled components and a copy of the client) and dist/ (the CommonJS
// copy, for Jest). `cargo xtask package embedded` runs this script. Without the components, it
// writes only what the type checker needs.

import { createHash } from "node:crypto";
import { mkdirSync, readdirSync, readFileSync, renameSync, rmSync, statSync, writeFileSync } from "node:fs";
import { dirname, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { deflateSync } from "node:zlib";
import { transformSync } from "esbuild";
import { transpileComponent } from "./bindings.js";

const CLIENT = "../../clients/js";
const PAGE = "../../crates/server/page";

const INSTANTIATE = `export function instantiate(
  compile: (file: string) => WebAssembly.Module | undefined,
  imports: object,
  instantiateCore?: (module: WebAssembly.Module, imports: any) => WebAssembly.Instance,
): object;
`;
/** The types of the modules that are generated from the components. */
const DECLARATIONS = {
  "assets.d.cts": "export const directory: string | undefined;\nexport const replicaHash: string;\n",
  "compiled.d.ts": "export const modules: Map<string, WebAssembly.Module>;\nexport const replicaHash: string;\n",
  "console.d.cts": "export const policy: string;\nexport const files: Record<string, string>;\n",
  "host.d.ts": INSTANTIATE,
  "inlined.d.cts": "declare const modules: Record<string, string>;\nexport = modules;\n",
  "replica.d.ts": INSTANTIATE,
};

const components = process.argv.slice(2).map((path) => readFileSync(path));
if (![0, 2].includes(components.length)) throw new Error("usage: node build/index.js [REPLICA.wasm HOST.wasm]");
process.chdir(fileURLToPath(new URL("..", import.meta.url)));

/** @type {Set<string>} */
const written = new Set();
for (const [name, text] of Object.entries(DECLARATIONS)) write(`generated/${name}`, text);
const declarations = readdirSync(CLIENT).filter((name) => name.endsWith(".d.ts"));
for (const path of [...declarations.map((name) => `${CLIENT}/${name}`), ...filesIn(`${CLIENT}/src`)]) {
  writeModule(path.replace(CLIENT, "generated/client"), readFileSync(path, "utf8"));
}
if (components.length > 0) await writePackage(components[0], components[1]);

async function writePackage(/** @type {Uint8Array} */ replica, /** @type {Uint8Array} */ host) {
  write("LICENSE", readFileSync("../../LICENSE"));
  write("dist/package.json", '{ "type": "commonjs" }\n');
  for (const path of ["index.d.ts", ...filesIn("src")]) writeCommonJs(path, readFileSync(path, "utf8"));
  /** @type {Record<string, string>} */
  const inlined = {};
  for (const [name, component] of Object.entries({ replica, host })) {
    const { bindings, modules } = await transpileComponent(name, component);
    writeModule(`generated/${name}.js`, bindings);
    for (const [file, bytes] of modules) {
      write(`generated/${file}`, bytes);
      inlined[file] = deflateSync(bytes).toString("base64");
    }
  }
  write("generated/inlined.cjs", `module.exports = ${JSON.stringify(inlined, null, 2)};\n`);
  // Both module formats can load CommonJS, whereas `import.meta` exists in only one. In a bundle,
  // `module.path` is undefined.
  const hash = createHash("sha256").update(replica).digest("hex");
  write("generated/assets.cjs", `exports.directory = module.path;\nexports.replicaHash = "${hash}";\n`);
  write("generated/compiled.js", `${importsOf(Object.keys(inlined))}export const replicaHash = "${hash}";\n`);
  write("generated/console.cjs", consoleModule());
  for (const name of ["assets.cjs", "console.cjs", "inlined.cjs"]) {
    write(`dist/generated/${name}`, `module.exports = require("../../generated/${name}");\n`);
  }
  for (const path of [...filesIn("generated"), ...filesIn("dist")]) if (!written.has(resolve(path))) rmSync(path);
}

/** Returns a module with the console's files, by the paths at which the binary serves them. */
function consoleModule() {
  /** @type {Record<string, string>} */
  const files = {};
  for (const [served, directory] of Object.entries({ "/page": PAGE, "/client": `${CLIENT}/src` })) {
    for (const path of filesIn(directory).filter((path) => /\.(html|css|js|svg)$/.test(path))) {
      const text = readFileSync(path, "utf8");
      // Comments would take 50 kB of the 3 MB that Cloudflare's free plan allows a Worker.
      const compact = path.endsWith(".js") ? transformSync(text, { minifyWhitespace: true }).code : text;
      files[path.replace(directory, served)] = compact;
    }
  }
  const policy = readFileSync(`${PAGE}/policy.txt`, "utf8").trim();
  return `exports.policy = ${JSON.stringify(policy)};\nexports.files = ${JSON.stringify(files, null, 2)};\n`;
}

/** A Cloudflare Worker may not compile WebAssembly, so it must import each module. */
function importsOf(/** @type {string[]} */ files) {
  const imports = files.map((file, index) => `import module${index} from "./${file}";\n`);
  const entries = files.map((file, index) => `["${file}", module${index}]`);
  return `${imports.join("")}export const modules = new Map([${entries.join(", ")}]);\n`;
}

function filesIn(/** @type {string} */ directory) {
  const paths = readdirSync(directory, { recursive: true }).map((name) => `${directory}/${name}`.replaceAll("\\", "/"));
  return paths.filter((path) => statSync(path).isFile());
}

function writeModule(/** @type {string} */ path, /** @type {string} */ source) {
  write(path, path.endsWith(".js") ? `// @ts-nocheck\n${source}` : source);
  if (components.length > 0) writeCommonJs(path, source);
}

function writeCommonJs(/** @type {string} */ path, /** @type {string} */ source) {
  const options = { format: "cjs", platform: "node", sourcefile: path };
  write(`dist/${path}`, path.endsWith(".js") ? transformSync(source, options).code : source);
}

/** Replaces a file atomically, since a running test may be loading the package. */
function write(/** @type {string} */ path, /** @type {string | Uint8Array} */ content) {
  mkdirSync(dirname(path), { recursive: true });
  writeFileSync(`${path}.new`, content);
  renameSync(`${path}.new`, path);
  written.add(resolve(path));
}
