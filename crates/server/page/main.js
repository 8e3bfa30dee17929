// Only the open key has a stream, and the rest is polled: a browser has six connections to a host for all its tabs.

import { db, fetchMetrics, onLogin, report } from "./access.js";
import { $, setText } from "./dom.js";
import { follow, onWrite } from "./editor.js";
import { refreshKeys } from "./keys.js";
import { showMembers } from "./members.js";
import { parseMetrics, showTraffic } from "./traffic.js";

const POLL_MS = 2000;
let polling;

onLogin(restart);
onWrite(refreshKeys);
document.addEventListener("visibilitychange", restart);
restart();

async function restart() {
  polling?.abort();
  const { signal } = (polling = new AbortController());
  follow();
  while (!signal.aborted && !document.hidden && !$("main").hidden) {
    await Promise.all([refreshKeys(), refreshCluster(signal)]);
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
  }
}

async function refreshCluster(signal) {
  const onRetry = (error) => setText("warnings", `No answer, so this page may be out of date. ${error.message}`);
  try {
    const status = await db.status({ signal, onRetry });
    const [members, metric] = await Promise.all([db.members({ signal }), fetchMetrics().then(parseMetrics)]);
    document.title = `${status.cluster} · Dayfly`;
    setText("cluster", `cluster ${status.cluster} · answered by ${status.name} · version ${status.version}`);
    setText("warnings", warnings(status, metric).join("\n"));
    showMembers(members);
    showTraffic(status, members, metric);
  } catch (error) {
    if (signal.aborted) return;
    if (error.code === "forbidden") setText("warnings", "Members and traffic need a token with the right admin.");
    else if (error.code === "unreachable" || error.code === "timeout") onRetry(error);
    else report("warnings", error);
  }
}

function warnings(status, metric) {
  return [
    !status.complete && "This replica is still being filled, so keys may be missing.",
    status.unstored && "This replica cannot store its state.",
    metric("connected") === 0 && metric("members", 'state="awake"') > 0 && "There is no link to the broker.",
    metric("blocked") > 0 && "The broker takes no messages: it is short of memory or disk.",
    ...status.clocks_off.map(({ name, ahead_ms }) => `The clock of ${name} is off by ${ahead_ms} ms.`),
  ].filter(Boolean);
}
