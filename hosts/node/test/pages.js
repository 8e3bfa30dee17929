// Reads the examples of the manual.

import { readFileSync, symlinkSync } from "node:fs";
import { ROOT } from "./tarball.js";

/** Returns a file of the repository. */
export const readPage = (page) => readFileSync(`${ROOT}/../../${page}`, "utf8");

/** Returns a page's code blocks in `language`. */
export function blocks(page, language = "js") {
  const fenced = new RegExp(`^\`\`\`${language}\\n(.*?)^\`\`\``, "gms");
  return Array.from(readPage(page).matchAll(fenced), ([, block]) => block);
}

/** Makes packages of this one's node_modules available to the project in `cwd`. */
export function linkPackages(cwd, ...names) {
  for (const name of names) symlinkSync(`${ROOT}/node_modules/${name}`, `${cwd}/node_modules/${name}`);
}
