// Lets a command outlive its terminal for long enough to shut down.

import { closeSync, openSync } from "node:fs";
import { isatty } from "node:tty";

const [STDIN, STDOUT, STDERR] = [0, 1, 2];

/** Calls `stop` when the terminal is closed, unless the process runs under `nohup`. */
export function onHangup(/** @type {() => void} */ stop) {
  // Node also reports a closed console on Windows as SIGHUP. The signal may arrive twice.
  process.on("SIGHUP", isDetached() ? () => {} : stop);
  for (const stream of [process.stdout, process.stderr]) stream.on("error", () => {});
  // On exit, Node restores the modes of the terminals that it has open, and aborts if one is gone.
  const terminals = [STDIN, STDOUT, STDERR].filter(isatty);
  process.on("exit", () => terminals.filter((descriptor) => !isatty(descriptor)).forEach((it) => closeSync(it)));
}

/**
 * Node resets ignored signals before any script runs. That leaves the other effect of `nohup`: the
 * process has a terminal, but does not write to it.
 */
function isDetached() {
  if (isatty(STDOUT) || isatty(STDERR)) return false;
  try {
    closeSync(openSync("/dev/tty", "r"));
    return true;
  } catch {
    return false;
  }
}
