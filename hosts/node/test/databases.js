// Embedded databases and scratch directories that last until their test finishes.

import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { connect } from "dayfly-embedded";
import { clusterName, setting } from "../../../clients/js/test/servers.js";

export async function open(t, /** @type {import("../index.js").EmbeddedOptions} */ options = {}) {
  const db = await connect({ env: {}, logLevel: "error", data: ":memory:", ...options });
  t.after(() => db.close());
  return db;
}

export const newCluster = () => ({ broker: setting("DAYFLY_TEST_BROKER"), cluster: clusterName() });

export function scratchDirectory() {
  const path = mkdtempSync(`${tmpdir()}/dayfly-embedded-`);
  process.on("exit", () => rmSync(path, { recursive: true }));
  return path;
}
