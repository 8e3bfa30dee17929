// Installs the package as users do.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { TEST_TIMEOUT_MS } from "../../../clients/js/test/servers.js";

export const ROOT = fileURLToPath(new URL("..", import.meta.url));

export function runIn(cwd, program, ...args) {
  const { status, stdout, stderr } = spawnSync(program, args, { cwd, encoding: "utf8", timeout: TEST_TIMEOUT_MS });
  assert.equal(status, 0, stdout + stderr);
  return stdout.trim();
}

/** Packs the package and its dependencies, and installs them in a project without the network. */
export function installTarball(cwd) {
  const npm = (...args) => runIn(cwd, "npm", ...args, "--offline", "--no-audit", "--cache", `${cwd}/cache`);
  const names = Object.keys(JSON.parse(readFileSync(`${ROOT}/package.json`, "utf8")).dependencies);
  for (const name of names) runIn(cwd, "tar", "-czf", `${name}.tgz`, "-C", `${ROOT}/node_modules`, name);
  npm("install", ...names.map((name) => `./${name}.tgz`), `./${npm("pack", ROOT).split("\n").at(-1)}`);
}
