// `cargo xtask test --all --only other-systems` builds the programs and runs this file.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, readFileSync } from "node:fs";
import { test } from "node:test";
import { testDirectories } from "./directories.js";
import { built, SYSTEMS } from "./emulators.js";
import { launch, ROOT, SCRATCH } from "./launch.js";

for (const [name, system] of Object.entries(SYSTEMS)) {
  testDirectories(name, system);

  test(`xtask starts on ${name}`, async (t) => {
    const { code, output } = await launch(t, [...system.xtask, "package", "--help"]).ended;
    assert.match(output, /portable/);
    assert.equal(code, 0);
  });
}

test("an arm64 machine compiles the component for Lambda's x86-64", async (t) => {
  const output = `${SCRATCH}/precompiled`;
  const result = await launch(t, [...SYSTEMS["Linux on arm64"].dayfly, "precompile", output]).ended;
  assert.equal(result.code, 0, result.output);
  const EM_X86_64 = 62;
  assert.equal(readFileSync(`${output}/replica.cwasm`).readUInt16LE(18), EM_X86_64);
});

test("the programs for macOS are linked", () => {
  const [MACH_O_64, CPU_ARM64] = [0xfeedfacf, 0x0100000c];
  for (const program of ["dayfly", "xtask"]) {
    const bytes = readFileSync(built("aarch64-apple-darwin", program));
    assert.deepEqual([bytes.readUInt32LE(0), bytes.readUInt32LE(4)], [MACH_O_64, CPU_ARM64]);
  }
});

test("a checkout with the defaults of Git for Windows has the same bytes", () => {
  const checkout = `${SCRATCH}/checkout`;
  mkdirSync(checkout);
  const git = (...args) => execFileSync("git", ["-c", "core.autocrlf=true", ...args], { cwd: ROOT, encoding: "utf8" });
  git("checkout-index", "--all", `--prefix=${checkout}/`);
  const lineEndings = git(`--work-tree=${checkout}`, "ls-files", "--eol").trim().split("\n");
  assert.ok(lineEndings.length > 1000);
  assert.deepEqual(
    lineEndings.filter((line) => !/^i\/(\S+) +w\/\1 /.test(line)),
    [],
  );
});
