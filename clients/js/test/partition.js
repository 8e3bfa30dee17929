// Two nodes that a test can separate, so that their writes are certain to be concurrent.

import { Dayfly } from "dayfly";
import { link } from "./link.js";
import { clusterName, dayfly, setting, TEST_TIMEOUT_MS } from "./servers.js";

export const LONG_TIMEOUTS = { deadlineMs: TEST_TIMEOUT_MS, timeoutMs: TEST_TIMEOUT_MS, lossTimeoutMs: Infinity };

/** @param {import("node:test").TestContext} t */
export async function twoNodes(t) {
  const broker = setting("DAYFLY_TEST_BROKER");
  const proxy = await link(t, broker);
  const command = ["node", "--cluster", clusterName(), "--confirm", "local", "--broker"];
  const urls = [];
  for (const url of [broker, proxy.url]) urls.push((await dayfly(t, [...command, url])).url);
  const clients = urls.map((url) => new Dayfly(url, LONG_TIMEOUTS));

  /** Waits until each node has the writes of both clients. */
  async function converge() {
    for (const db of clients) {
      for (const other of clients) db.session.import(other.session.export());
      await db.count();
    }
  }

  /** Runs `action` while no message passes between the nodes. */
  async function apart(/** @type {() => Promise<unknown>} */ action) {
    await converge();
    proxy.stall();
    await action().finally(proxy.restore);
    await converge();
  }

  return { urls, clients, converge, apart };
}
