// Installs examples/lobby as its README says.

import { execFile } from "node:child_process";
import { cp, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { promisify } from "node:util";
import { ROOT } from "./browser.js";

/** Returns the directory of a fresh copy, which lasts until the test finishes. */
export async function installLobby(t) {
  const root = await mkdtemp(`${tmpdir()}/dayfly-lobby-`);
  t.after(() => rm(root, { recursive: true }));
  const filter = (path) => !/(node_modules|-lock.json|dist)$/.test(path);
  for (const path of ["examples/lobby", "clients/js"])
    await cp(`${ROOT}/${path}`, `${root}/${path}`, { recursive: true, filter });
  const cwd = `${root}/examples/lobby`;
  await promisify(execFile)("npm", ["install", "--no-audit", "--no-fund"], { cwd });
  return cwd;
}
