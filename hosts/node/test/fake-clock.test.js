// Each case runs in its own process, since fake timers would also stop the test runner.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { TEST_TIMEOUT_MS } from "../../../clients/js/test/servers.js";
import { scratchDirectory } from "./databases.js";

const SCRIPT = fileURLToPath(new URL("fake-clock.cjs", import.meta.url));

for (const [library, step, ...data] of [
  ["sinon", "load"],
  ["sinon", "use", scratchDirectory()],
  ["node:test", "load"],
  ["node:test", "use"],
]) {
  test(`TTLs follow the fake timers of ${library}, installed before the first ${step}`, async () => {
    const options = { timeout: TEST_TIMEOUT_MS };
    const { stdout } = await promisify(execFile)(process.execPath, [SCRIPT, library, step, ...data], options);
    assert.equal(stdout, "finished\n");
  });
}
