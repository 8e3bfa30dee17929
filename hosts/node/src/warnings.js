// Warnings about uses that work, but are probably mistakes.

import { processWideMap } from "./process-wide.js";

/** @typedef {import("./host.js").Host} Host */

/** More replicas of one cluster than a process is likely to open on purpose. */
const PILE_SIZE = 5;

/**
 * The open replicas by cluster.
 * @type {Map<string, {count: number, warnAt: number}>}
 */
const piles = processWideMap("openReplicas");

/** Warns when the count reaches `PILE_SIZE`, and whenever it has doubled. */
export function warnAboutPileUp(/** @type {Host} */ host) {
  const cluster = host.setting("cluster") ?? "";
  const pile = piles.get(cluster) ?? { count: 0, warnAt: PILE_SIZE };
  piles.set(cluster, pile);
  host.once("stopped", () => --pile.count === 0 && piles.delete(cluster));
  if (++pile.count < pile.warnAt) return;
  pile.warnAt *= 2;
  host.log(
    "warn",
    `${pile.count} replicas are open in this process, and each holds a whole database; ` +
      "close() those that are unused, or use connectShared() in handlers and with hot reloading",
  );
}

/**
 * @param {Host} host
 * @param {(name: string) => string | undefined} given Returns a setting, unless it has its default.
 */
export function warnAboutSettings(host, given) {
  if (given("cluster") && !given("broker")) {
    host.log(
      "warn",
      `the cluster "${given("cluster")}" has no broker, so this database is private and shares no data; ` +
        "set broker or DAYFLY_BROKER to join the cluster",
    );
  }
}
