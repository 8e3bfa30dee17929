// Runs the example's tests in Cloudflare's Vitest integration.

import assert from "node:assert/strict";
import { copyFileSync, cpSync, symlinkSync } from "node:fs";
import { test } from "node:test";
import { scratchDirectory } from "../databases.js";
import { installTarball, ROOT, runIn } from "../tarball.js";

// The integration must contact no one.
Object.assign(process.env, { WRANGLER_SEND_METRICS: "false", CLOUDFLARE_CF_FETCH_ENABLED: "false", NO_COLOR: "1" });

test("the example's tests pass, with the packed package", () => {
  const cwd = scratchDirectory();
  cpSync(`${ROOT}/../../examples/workers`, cwd, { recursive: true, filter: (path) => !path.endsWith("node_modules") });
  copyFileSync(`${import.meta.dirname}/clocks.spec.js`, `${cwd}/clocks.spec.js`);
  installTarball(cwd);
  for (const name of ["@cloudflare", "vitest"]) {
    symlinkSync(`${import.meta.dirname}/node_modules/${name}`, `${cwd}/node_modules/${name}`);
  }
  const output = runIn(cwd, process.execPath, "node_modules/vitest/vitest.mjs", "run", "--testTimeout=60000");
  assert.match(output, /Tests +9 passed \(9\)/);
});
