// Writes dist/, the CommonJS copy of the client. It serves loaders that cannot `require` an ES
// module, such as Jest. `npm pack` runs this script.

import { copyFileSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import { transformSync } from "esbuild";

rmSync("dist", { recursive: true, force: true });
mkdirSync("dist");
writeFileSync("dist/package.json", '{ "type": "commonjs" }\n');
for (const name of readdirSync("src", { recursive: true }).filter((path) => path.endsWith(".js"))) {
  mkdirSync(dirname(`dist/src/${name}`), { recursive: true });
  const source = readFileSync(`src/${name}`, "utf8");
  writeFileSync(`dist/src/${name}`, transformSync(source, { format: "cjs", platform: "node", sourcefile: name }).code);
}
// TypeScript takes the module format of a declaration file from the nearest package.json.
for (const name of readdirSync(".")) if (name.endsWith(".d.ts")) copyFileSync(name, `dist/${name}`);
