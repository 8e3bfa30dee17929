import { spawn } from "node:child_process";
import { once } from "node:events";
import { closeSync, mkdtempSync, openSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { after } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";

export const ROOT = fileURLToPath(new URL("../..", import.meta.url));
export const SCRATCH = mkdtempSync(`${tmpdir()}/dayfly-systems-`);
after(() => rmSync(SCRATCH, { recursive: true }));

/** Starts a program. Its output goes to a file, because Node under Wine cannot write to a pipe. */
export function launch(t, [program, ...args], variables = {}) {
  const file = `${mkdtempSync(`${SCRATCH}/output-`)}/text`;
  const descriptor = openSync(file, "w+");
  const child = spawn(program, args, { env: { ...process.env, ...variables }, stdio: Array(3).fill(descriptor) });
  closeSync(descriptor);
  const output = () => readFileSync(file, "utf8");
  const ended = once(child, "exit").then(([code]) => ({ code, output: output() }));
  const kill = () => (child.kill("SIGKILL"), ended);
  t.after(kill);
  /** The first start compiles the component, which takes minutes in qemu. */
  async function ready(url) {
    while (!(await fetch(`${url}/readyz`).catch(() => undefined))?.ok) {
      if (child.exitCode !== null || child.signalCode !== null) throw new Error(`${args[0]} ended: ${output()}`);
      await sleep(200);
    }
  }
  return { ended, kill, output, ready };
}
