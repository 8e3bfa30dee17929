import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { cpSync, mkdtempSync, rmSync, symlinkSync } from "node:fs";
import { tmpdir } from "node:os";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { start, up } from "./servers.js";

const CLIENT = fileURLToPath(new URL("..", import.meta.url));

function runNode(/** @type {string} */ cwd, /** @type {string[]} */ ...args) {
  const { status, stdout, stderr } = spawnSync(process.execPath, args, { cwd, encoding: "utf8" });
  assert.equal(status, 0, stdout + stderr);
}

test("dayfly/express works from strict TypeScript, as an ES module and as CommonJS", async (t) => {
  const project = mkdtempSync(`${tmpdir()}/dayfly-express-`);
  t.after(() => rmSync(project, { recursive: true }));
  const modules = `${project}/node_modules`;
  for (const name of ["package.json", "src", "index.d.ts", "express.d.ts", "sessions.d.ts"]) {
    cpSync(CLIENT + name, `${modules}/dayfly/${name}`, { recursive: true });
  }
  runNode(`${modules}/dayfly`, `${CLIENT}build.js`);
  // The module loads without any other package.
  runNode(project, "--eval", 'require("dayfly/express")');

  for (const name of ["@types", "express", "express-rate-limit", "express-session"]) {
    symlinkSync(`${CLIENT}node_modules/${name}`, `${modules}/${name}`);
  }
  for (const name of ["app.cts", "app.mts"]) cpSync(`${CLIENT}test/express-app.cts`, `${project}/${name}`);
  runNode(project, `${CLIENT}node_modules/typescript/bin/tsc`, "--strict", "--module", "node16", "app.cts", "app.mts");

  const database = await up(t, "--replicas", "1");
  // Without this flag, Node would load the ES module in both cases.
  const flags = ["--no-require-module"];
  for (const file of ["app.cjs", "app.mjs"]) {
    const options = { cwd: project, ready: /"port":(\d+)}/ };
    const { url: port } = await start(t, process.execPath, [...flags, file, database.url], options);
    const visit = (cookie = "") => fetch(`http://127.0.0.1:${port}`, { headers: { cookie } });
    const first = await visit();
    assert.equal(await first.json(), 1);
    assert.equal(await (await visit(first.headers.get("set-cookie").split(";")[0])).json(), 2);
    assert.equal((await visit()).status, 429);
  }
});
