import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { readdirSync, symlinkSync, utimesSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { promisify } from "node:util";
import { connect } from "dayfly-embedded";
import { open, scratchDirectory } from "./databases.js";

test("a start deletes only the partial files that a crashed replica left", async (t) => {
  const data = scratchDirectory();
  const names = ["dayfly+new.partial", "other.partial", "dayfly+old.partial"];
  for (const name of names) writeFileSync(`${data}/${name}`, "");
  for (const name of names.slice(1)) utimesSync(`${data}/${name}`, 0, 0);
  await (await open(t, { data })).close();
  const left = readdirSync(data).filter((name) => name.endsWith(".partial"));
  assert.deepEqual(left.toSorted(), names.slice(0, 2));
});

test("a broken link to a checkpoint fails the start", async () => {
  const data = scratchDirectory();
  symlinkSync(`${data}/missing`, `${data}/dayfly+shop+state+1-0`);
  await assert.rejects(connect({ data, cluster: "shop", env: {} }), { code: "closed", message: /ENOENT/ });
});

test("a directory that cannot be written fails the start", async () => {
  const source = `import { connect } from "${import.meta.resolve("dayfly-embedded")}";
    const options = ${JSON.stringify({ data: scratchDirectory(), env: {} })};
    await connect(options).then(() => process.exit(), (error) => console.log(error.message));`;
  // Unlike permissions, a file size limit also applies to root.
  const script = 'ulimit -f 0; exec "$0" --input-type=module -e "$1"';
  const { stdout } = await promisify(execFile)("sh", ["-c", script, process.execPath, source]);
  assert.match(stdout, /EFBIG/);
});
