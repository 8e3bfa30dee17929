// Runs the programs of other systems: those of Windows in Wine, and those of arm64 in qemu-user.

import { spawnSync } from "node:child_process";
import { after } from "node:test";
import { setting } from "../../clients/js/test/servers.js";

const CROSS = setting("DAYFLY_TEST_CROSS");
Object.assign(process.env, {
  XDG_CACHE_HOME: `${CROSS}/cache`,
  WINEPREFIX: `${CROSS}/wine`,
  WINEDEBUG: "-all",
  WINEPATH: CROSS,
  WINEDLLOVERRIDES: "mscoree,mshtml=",
  // Wine claims to be an older Windows than Node supports.
  NODE_SKIP_PLATFORM_CHECK: "1",
});
after(() => spawnSync("wineserver", ["--kill"]));

export const built = (target, program) => `${CROSS}/${target}/debug/${program}`;

export const SYSTEMS = {
  Windows: {
    dayfly: ["wine", built("x86_64-pc-windows-gnu", "dayfly.exe")],
    xtask: ["wine", built("x86_64-pc-windows-gnu", "xtask.exe")],
    node: ["wine", setting("DAYFLY_TEST_WINDOWS_NODE")],
    path: (path) => `Z:${path.replaceAll("/", "\\")}`,
  },
  "Linux on arm64": {
    dayfly: ["qemu-aarch64", built("aarch64-unknown-linux-gnu", "dayfly")],
    xtask: ["qemu-aarch64", built("aarch64-unknown-linux-gnu", "xtask")],
    node: ["qemu-aarch64", setting("DAYFLY_TEST_ARM64_NODE")],
    path: (path) => path,
  },
};
