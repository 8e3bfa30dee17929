// Runs Cloudflare's command-line tool.

import { start } from "../../../../clients/js/test/servers.js";
import { ROOT } from "../tarball.js";

export const WRANGLER = `${ROOT}/node_modules/.bin/wrangler`;

/** Returns the variables with which it contacts no one. Its banner checks for updates. */
export function offline(configDirectory) {
  return {
    WRANGLER_SEND_METRICS: "false",
    WRANGLER_SEND_ERROR_REPORTS: "false",
    WRANGLER_HIDE_BANNER: "true",
    CLOUDFLARE_CF_FETCH_ENABLED: "false",
    XDG_CONFIG_HOME: configDirectory,
  };
}

/** Serves the Worker in `cwd` until the test ends. */
export function develop(t, cwd, options = {}) {
  const args = ["dev", "--local", "--ip", "127.0.0.1", "--port", "0", "--inspector-port", "0"];
  return start(t, WRANGLER, args, { cwd, ready: /Ready on (http:[/\d.:]+)/, stop: "SIGTERM", ...options });
}
