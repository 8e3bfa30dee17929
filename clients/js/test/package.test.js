// Tests the tarball that users install.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { copyFileSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { up } from "./servers.js";

const ROOT = fileURLToPath(new URL("..", import.meta.url));

test("the packed client", async (t) => {
  const cwd = mkdtempSync(`${tmpdir()}/dayfly-package-`);
  t.after(() => rmSync(cwd, { recursive: true }));
  const run = (program, ...args) => {
    const { status, stdout, stderr } = spawnSync(program, args, { cwd, encoding: "utf8" });
    assert.equal(status, 0, stdout + stderr);
    return stdout.trim();
  };
  const npm = (...args) => run("npm", ...args, "--offline", "--no-audit", "--cache", `${cwd}/cache`);
  writeFileSync(`${cwd}/package.json`, "{}");
  npm("install", `./${npm("pack", ROOT).split("\n").at(-1)}`);

  await t.test("works from CommonJS, whether or not the loader can require an ES module", async (t) => {
    const { url } = await up(t);
    const script = `const counter = new (require("dayfly").Dayfly)("${url}").gcounter(String(process.pid));
      const { sessionStore } = require("dayfly/express");
      Promise.all([counter.until(1), counter.increment()]).then((all) => console.log(all.join(), typeof sessionStore));`;
    for (const flags of [[], ["--no-require-module"]])
      assert.equal(run(process.execPath, ...flags, "-e", script), "1,1 function");
  });

  await t.test("compiles in strict TypeScript, as an ES module and as CommonJS", () => {
    for (const name of ["a.mts", "b.cts", "c.ts"]) copyFileSync(`${ROOT}/test/strict.ts`, `${cwd}/${name}`);
    const tsc = [
      `${ROOT}/node_modules/.bin/tsc`,
      "--strict",
      "--noEmit",
      "--skipDefaultLibCheck",
      "--target",
      "es2022",
    ];
    run(...tsc, "--module", "node16", "a.mts", "b.cts");
    run(...tsc, "--module", "commonjs", "c.ts");
  });
});
