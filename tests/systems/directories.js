// The tests of data directories, for an emulated system or the real one.

import assert from "node:assert/strict";
import { mkdtempSync } from "node:fs";
import { test } from "node:test";
import { Dayfly } from "../../clients/js/src/index.js";
import { LONG_TIMEOUTS } from "../../clients/js/test/partition.js";
import { freePort } from "../../clients/js/test/servers.js";
import { launch, ROOT, SCRATCH } from "./launch.js";

const STARTS = 3;

/** Kills and restarts a server on one directory, and checks that a second one cannot share it. */
async function checkDirectory(t, start, afterWrite) {
  for (let count = 1; count <= STARTS; count++) {
    const url = `http://127.0.0.1:${await freePort()}`;
    const server = start(new URL(url).host);
    await server.ready(url);
    const db = new Dayfly(url, LONG_TIMEOUTS);
    assert.equal(await db.gcounter("starts").increment(), count);
    await db.save();
    assert.match(await (await fetch(url)).text(), /<title>Dayfly/);
    const second = await start("127.0.0.1:0").ended;
    assert.match(second.output, /is in use by/);
    assert.equal(second.code, 1);
    await afterWrite?.(url);
    assert.doesNotMatch(server.output(), /\b(warn|error)\b/i);
    await server.kill();
  }
}

/** `system` has the commands `dayfly` and `node`, and converts a local path with `path`. */
export function testDirectories(name, system) {
  const directory = () => mkdtempSync(`${SCRATCH}/data é `);

  test(`dayfly up keeps and locks its data on ${name}`, async (t) => {
    const data = directory();
    const up = (address) => launch(t, [...system.dayfly, "up", "--data", system.path(data), "--listen", address]);
    await checkDirectory(t, up, async (url) => {
      const backup = system.path(`${directory()}/backup.jsonl`);
      for (const args of [
        ["export", "--output", backup],
        ["import", backup],
      ]) {
        const { code, output } = await launch(t, [...system.dayfly, ...args, "--url", url]).ended;
        assert.equal(code, 0, output);
      }
      assert.match(await (await fetch(`${url}/metrics`)).text(), /^dayfly_process_resident_memory_bytes [1-9]/m);
    });
  });

  test(`the embedded package keeps and locks its data on ${name}`, async (t) => {
    const [command, data] = [[...system.node, system.path(`${ROOT}hosts/node/bin/serve.js`)], system.path(directory())];
    await checkDirectory(t, (address) => launch(t, command, { DAYFLY_DATA: data, DAYFLY_LISTEN: address }));
  });
}
