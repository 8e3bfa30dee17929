// Runs the packed package on Deno and Bun, as a function that shares a bucket with Node.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { writeFileSync } from "node:fs";
import { test } from "node:test";
import { promisify } from "node:util";
import { TEST_TIMEOUT_MS } from "../../../../clients/js/test/servers.js";
import { scratchDirectory } from "../databases.js";
import { MemoryBucket } from "../memory-bucket.js";
import { installTarball, ROOT } from "../tarball.js";

const FUNCTION = `import { connect } from "dayfly-embedded";
  const db = await connect({ ...JSON.parse(process.env.SETTINGS), scheduling: "invocations", confirm: "local" });
  const pending = [];
  const handler = db.invocation(() => db.gcounter("n").increment(), { waitUntil: (it) => pending.push(it) });
  console.log(JSON.stringify([await handler(), await handler()]));
  await Promise.all(pending);
  process.exit(0);`;

for (const [name, args] of Object.entries({ Deno: ["run", "--allow-all"], Bun: ["run"] })) {
  test(`on ${name}, a function's writes are stored when it may be frozen`, async (t) => {
    const [cwd, bucket] = [scratchDirectory(), await MemoryBucket.start(t)];
    writeFileSync(`${cwd}/package.json`, "{}");
    writeFileSync(`${cwd}/function.mjs`, FUNCTION);
    installTarball(cwd);
    const counter = (await bucket.server("node")).gcounter("n");
    await counter.increment(10);
    const env = {
      SETTINGS: JSON.stringify(bucket.settings(name)),
      HOME: cwd,
      PATH: process.env.PATH,
      DENO_NO_UPDATE_CHECK: "1",
      DO_NOT_TRACK: "1",
    };
    const program = `${ROOT}/test/runtimes/node_modules/.bin/${name.toLowerCase()}`;
    const { stdout } = await promisify(execFile)(program, [...args, "function.mjs"], {
      cwd,
      env,
      timeout: TEST_TIMEOUT_MS,
    });
    assert.deepEqual(JSON.parse(stdout), [11, 12]);
    assert.equal(await counter.get({ fresh: true }), 12);
  });
}
