// Tests the tarball that users install.

import assert from "node:assert/strict";
import { copyFileSync, renameSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { start } from "../../../clients/js/test/servers.js";
import { newCluster, scratchDirectory } from "./databases.js";
import { readPage } from "./pages.js";
import { installTarball, ROOT, runIn } from "./tarball.js";

test("the packed package", async (t) => {
  const cwd = scratchDirectory();
  const run = (program, ...args) => runIn(cwd, program, ...args);
  writeFileSync(`${cwd}/package.json`, "{}");
  installTarball(cwd);

  await t.test("works from CommonJS, whether or not the loader can require an ES module", () => {
    for (const flags of [[], ["--no-require-module"]]) {
      const script = `require("dayfly-embedded").connect(${JSON.stringify(newCluster())}).then(async (db) => {
        console.log(await db.gcounter("n").increment(), typeof require("dayfly-embedded/express").sessionStore);
        await db.close();
      })`;
      assert.equal(run(process.execPath, ...flags, "-e", script), "1 function");
    }
  });

  await t.test("runs from the guide's esbuild bundles, without node_modules", () => {
    const commands = readPage("docs/guides/embedded.md").match(/(?<=^npx esbuild ).*/gm);
    assert.equal(commands.length, 2);
    const source = `import { connect } from "dayfly-embedded";
      connect(JSON.parse(process.argv[2])).then(async (db) => {
        await db.listen(0);
        console.log(await db.gcounter("n").increment(7), "require" in globalThis);
        await db.close();
      });`;
    writeFileSync(`${cwd}/app.js`, source);
    for (const command of commands) {
      run(`${ROOT}/node_modules/.bin/esbuild`, ...command.split(" "));
      const file = command.split("/").at(-1);
      const deployed = `${scratchDirectory()}/${file}`;
      renameSync(`${cwd}/out/${file}`, deployed);
      assert.equal(run(process.execPath, deployed, JSON.stringify(newCluster())), "7 false");
    }
  });

  await t.test("runs as a server until SIGTERM", async (t) => {
    const env = { PATH: process.env.PATH, DAYFLY_LISTEN: "127.0.0.1:0" };
    const server = await start(t, `${cwd}/node_modules/.bin/dayfly-embedded`, [], { env });
    assert.equal((await (await fetch(`${server.url}/v1/members`)).json()).members[0].host, "embedded");
    assert.deepEqual(await server.end("SIGTERM"), [0, null]);
  });

  await t.test("compiles in strict TypeScript, as an ES module and as CommonJS", () => {
    for (const name of ["a.mts", "b.cts", "c.ts"]) copyFileSync(`${ROOT}/test/types.ts`, `${cwd}/${name}`);
    const tsc = [
      `${ROOT}/node_modules/.bin/tsc`,
      ..."--strict --noEmit --skipDefaultLibCheck --target es2022".split(" "),
    ];
    run(...tsc, "--module", "node16", "a.mts", "b.cts");
    run(...tsc, "--module", "commonjs", "c.ts");
  });
});
