// Acknowledged writes survive a kill with default settings.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { createInterface } from "node:readline";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { start } from "../../../clients/js/test/servers.js";
import { scratchDirectory } from "./databases.js";

const SERVER = fileURLToPath(new URL("../bin/serve.js", import.meta.url));

// Without its cache directory, the binary would compile the component at each start.
const { PATH, HOME, XDG_CACHE_HOME } = process.env;
const ENV = { PATH, HOME, XDG_CACHE_HOME, DAYFLY_LISTEN: "127.0.0.1:0" };
const PACKAGE = [process.execPath, [SERVER]];
const BINARY = [process.env.DAYFLY, ["up", "--json"]];

/** Starts a server, increments a counter, and kills the server. */
async function countOnce(t, cwd, variables = {}, command = PACKAGE) {
  const server = await start(t, ...command, { cwd, env: { ...ENV, ...variables } });
  const response = await fetch(`${server.url}/v1/data/gcounter/n`, { method: "POST", body: '{"increment":1}' });
  const { value } = await response.json();
  await server.kill();
  return value;
}

test("the server keeps a write in ./dayfly-data", async (t) => {
  const cwd = scratchDirectory();
  assert.deepEqual([await countOnce(t, cwd), await countOnce(t, cwd)], [1, 2]);
  assert.ok(existsSync(`${cwd}/dayfly-data`));
});

test("the server creates no directory for :memory:", async (t) => {
  const [cwd, variables] = [scratchDirectory(), { DAYFLY_DATA: ":memory:" }];
  assert.deepEqual([await countOnce(t, cwd, variables), await countOnce(t, cwd, variables)], [1, 1]);
  assert.ok(!existsSync(`${cwd}/dayfly-data`) && !existsSync(`${cwd}/:memory:`));
});

test("the server and the binary take turns in one directory", async (t) => {
  const cwd = scratchDirectory();
  for (const [at, command] of [BINARY, PACKAGE, BINARY, PACKAGE].entries()) {
    assert.equal(await countOnce(t, cwd, {}, command), at + 1);
  }
});

test("the server and the binary wait for each other's lock", async (t) => {
  for (const [owner, other] of [
    [PACKAGE, BINARY],
    [BINARY, PACKAGE],
  ]) {
    // The path is too long for the address of a socket.
    const options = { env: { ...ENV, DAYFLY_DATA: `${scratchDirectory()}/${"long".repeat(30)}` } };
    const first = await start(t, ...owner, options);
    await (await fetch(`${first.url}/v1/data/gcounter/n`, { method: "POST", body: '{"increment":1}' })).text();
    const second = spawn(...other, { ...options, stdio: ["ignore", "ignore", "pipe"] });
    t.after(() => second.kill("SIGKILL"));
    const [warning] = await once(createInterface(second.stderr), "line");
    assert.match(warning, new RegExp(`in use by process ${first.pid}`));
  }
});
