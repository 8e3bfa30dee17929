// Closes the terminal of each command that runs a replica.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { createInterface } from "node:readline";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { eventually, freePort, setting } from "../../../clients/js/test/servers.js";
import { newCluster, scratchDirectory } from "./databases.js";

const path = (/** @type {string} */ relative) => fileURLToPath(new URL(relative, import.meta.url));

const COMMANDS = {
  "dayfly-embedded": () => [process.execPath, path("../bin/serve.js")],
  "dayfly up": () => [setting("DAYFLY"), "up", "--replicas", "1", "--log-level", "info"],
  "dayfly node": () => {
    const { broker, cluster } = newCluster();
    return [setting("DAYFLY"), "node", "--broker", broker, "--cluster", cluster, "--broker-log=false"];
  },
};

/** Starts a server on a terminal of its own. Only a graceful shutdown saves its writes. */
async function start(t, /** @type {string[]} */ command, /** @type {string} */ cwd) {
  const address = `127.0.0.1:${await freePort()}`;
  const settings = { DAYFLY_DATA: `${cwd}/data`, DAYFLY_CONFIRM: "broker", DAYFLY_SAVE_SECONDS: "0" };
  const env = { ...process.env, ...settings, DAYFLY_LISTEN: address };
  const child = spawn("python3", [path("terminal.py"), ...command], { cwd, env, stdio: ["pipe", "pipe", "inherit"] });
  t.after(() => (child.stdin.end(), child.kill()));
  const lines = createInterface({ input: child.stdout })[Symbol.asyncIterator]();
  const nextLine = async () => (await lines.next()).value;
  await eventually(async () => assert.equal((await fetch(`http://${address}/readyz`)).status, 200));
  const request = { method: "POST", headers: { "content-type": "application/json" }, body: '{"increment":1}' };
  return {
    increment: async () => (await (await fetch(`http://${address}/v1/data/gcounter/n`, request)).json()).value,
    closeTerminal: () => (child.stdin.end(), nextLine()),
    terminate: () => child.kill(),
    exitCode: async () => Number(await nextLine()),
  };
}

for (const [name, build] of Object.entries(COMMANDS)) {
  test(`${name} shuts down gracefully when its terminal is closed`, async (t) => {
    const [command, directory] = [build(), scratchDirectory()];
    for (const count of [1, 2]) {
      const server = await start(t, command, directory);
      assert.equal(await server.increment(), count);
      await server.closeTerminal();
      assert.equal(await server.exitCode(), 0);
    }
  });

  test(`${name} outlives its terminal under nohup`, async (t) => {
    const server = await start(t, ["nohup", ...build()], scratchDirectory());
    await server.closeTerminal();
    for (let count = 1; count <= 50; count++) assert.equal(await server.increment(), count);
    server.terminate();
    assert.equal(await server.exitCode(), 0);
  });
}
