// Reads the examples of the manual.

import { readFileSync, symlinkSync } from "node:fs";
import { ROOT } from "./tarball.js";

/** Returns the code blocks in `language` of a page under docs/. */
export function blocks(page, language = "js") {
  const text = readFileSync(`${ROOT}/../../docs/${page}`, "utf8");
  return Array.from(text.matchAll(new RegExp(`^\`\`\`${language}\\n(.*?)^\`\`\``, "gms")), ([, block]) => block);
}

/** Makes packages of this one's node_modules available to the project in `cwd`. */
export function linkPackages(cwd, ...names) {
  for (const name of names) symlinkSync(`${ROOT}/node_modules/${name}`, `${cwd}/node_modules/${name}`);
}
