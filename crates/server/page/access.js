// The console's client and access token. The token is kept in memory only, because another program
// may later serve the same origin.

import { Dayfly } from "../client/index.js";
import { $, setText } from "./dom.js";

const DEADLINE_MS = 10_000;
let token = "";

const OPTIONS = {
  token: () => token,
  deadlineMs: DEADLINE_MS,
  // The console can outlive a restart of `dayfly up`, whose new database would never have the
  // session's earlier writes.
  session: false,
  exactNumbers: true,
};
let hasMetrics = true;

export const db = new Dayfly(new URL(".", location.href), { ...OPTIONS, acceptIncomplete: true });

/** Returns a client for one job, which reads its own writes and never sees partial data. */
export function strictClient() {
  return new Dayfly(new URL(".", location.href), { ...OPTIONS, session: undefined, deadlineMs: undefined });
}

/** Returns undefined on a host without metrics. */
export async function fetchMetrics() {
  if (!hasMetrics) return undefined;
  const headers = token ? { authorization: `Bearer ${token}` } : {};
  const response = await fetch("metrics", { headers, signal: AbortSignal.timeout(DEADLINE_MS) });
  hasMetrics = response.status !== 404;
  if (!hasMetrics) return undefined;
  if (!response.ok) throw new Error(`/metrics returned status ${response.status}`);
  return response.text();
}

/**
 * Shows an error in the element `id`, or the login form if the access token is missing or invalid.
 */
export function report(id, error) {
  if (error.code !== "no_token" && error.code !== "bad_token") return setText(id, error.message);
  setText("login-error", token ? error.message : "");
  showLogin(true);
  $("token").focus();
}

export function onLogin(resume) {
  $("forget").onclick = () => location.reload();
  $("login").onsubmit = (event) => {
    event.preventDefault();
    token = $("token").value.trim();
    $("token").value = "";
    showLogin(false);
    $("prefix").focus();
    resume();
  };
}

function showLogin(shown) {
  $("login").hidden = !shown;
  $("main").hidden = $("forget").hidden = shown;
}
