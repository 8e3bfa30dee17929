// The panels that describe the cluster: its name, warnings, members and traffic.

import { fetchText } from "./connection.js";
import { $, setText } from "./dom.js";
import { showMembers } from "./members.js";
import { Traffic, parseMetrics } from "./traffic.js";

export function mountCluster(/** @type {import("./session.js").Session} */ session) {
  if (!session.rights.isAdmin) return;
  const traffic = new Traffic(session.$("traffic"));
  let hasMetrics = true;
  async function fetchMetrics() {
    try {
      return hasMetrics ? parseMetrics(await fetchText("metrics", session.token)) : undefined;
    } catch (error) {
      if (error.status !== 404) throw error;
      hasMetrics = false;
    }
  }
  async function load(/** @type {AbortSignal} */ signal) {
    const status = await session.db.status({ signal });
    const [members, metric] = await Promise.all([session.db.members({ signal }), fetchMetrics()]);
    signal.throwIfAborted();
    document.title = `${status.cluster} · Dayfly`;
    setText($("cluster"), `cluster ${status.cluster} · served by ${status.name} · version ${status.version}`);
    setText(session.$("warnings"), warnings(status, metric).join("\n"));
    showMembers(session, members);
    traffic.show(status, members, metric);
  }
  session.poller({ load, error: session.$("cluster-error") }).refresh();
}

/** @type {(status: Record<string, any>, metric?: import("./traffic.js").Metric) => string[]} */
function warnings(status, metric) {
  return [
    !status.complete && "This replica is still loading the database.",
    status.unstored && "This replica cannot save checkpoints.",
    metric?.("connected") === 0 && metric("members", 'state="awake"') > 0 && "Not connected to the broker.",
    Boolean(metric?.("blocked")) && "The broker is blocking publishers because it is low on memory or disk space.",
    ...status.clocks_off.map(
      (/** @type {{name: string, ahead_ms: number}} */ { name, ahead_ms }) =>
        `The clock of ${name} is off by ${ahead_ms} ms.`,
    ),
  ].filter(Boolean);
}
