// Only the selected key uses a stream. Everything else is polled, because a browser allows only six
// connections per host across all tabs.

import { db, fetchMetrics, onLogin, report } from "./access.js";
import { onRestore } from "./backup.js";
import { refreshDefinitions } from "./definitions.js";
import { $, setText } from "./dom.js";
import { follow, onWrite } from "./editor.js";
import { onFlagWrite, refreshFlags } from "./flags.js";
import { pollKeys, refreshKeys } from "./keys.js";
import { showMembers } from "./members.js";
import { parseMetrics, showTraffic } from "./traffic.js";
import { invalidateTree } from "./tree.js";

const POLL_MS = 2000;
let polling;

onLogin(() => {
  invalidateTree();
  restart();
});
for (const subscribe of [onWrite, onFlagWrite, onRestore]) subscribe(showWrite);
document.addEventListener("visibilitychange", restart);
restart();

function showWrite() {
  invalidateTree();
  refreshKeys();
  refreshFlags();
}

async function restart() {
  polling?.abort();
  const { signal } = (polling = new AbortController());
  follow();
  while (!signal.aborted && !document.hidden && !$("main").hidden) {
    await Promise.all([pollKeys(), refreshFlags(), refreshDefinitions(), refreshCluster(signal)]);
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
  }
}

async function refreshCluster(signal) {
  const onRetry = (error) => setText("warnings", `No response; this page may be out of date. ${error.message}`);
  try {
    const status = await db.status({ signal, onRetry });
    const [members, metric] = await Promise.all([db.members({ signal }), fetchMetrics().then(parseMetrics)]);
    document.title = `${status.cluster} · Dayfly`;
    setText("cluster", `cluster ${status.cluster} · served by ${status.name} · version ${status.version}`);
    setText("warnings", warnings(status, metric).join("\n"));
    showMembers(members);
    showTraffic(status, members, metric);
  } catch (error) {
    if (signal.aborted) return;
    if (error.code === "forbidden") setText("warnings", `Members and traffic are hidden: ${error.message}`);
    else if (error.code === "unreachable" || error.code === "timeout") onRetry(error);
    else report("warnings", error);
  }
}

function warnings(status, metric) {
  return [
    !status.complete && "This replica is still bootstrapping, so keys may be missing.",
    status.unstored && "This replica cannot save checkpoints.",
    metric?.("connected") === 0 && metric("members", 'state="awake"') > 0 && "Not connected to the broker.",
    metric?.("blocked") > 0 && "The broker is blocking publishers because it is low on memory or disk space.",
    ...status.clocks_off.map(({ name, ahead_ms }) => `The clock of ${name} is off by ${ahead_ms} ms.`),
  ].filter(Boolean);
}
