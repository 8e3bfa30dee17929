// The client and its token. The token stays in memory: other programs may serve this origin later.

import { Dayfly } from "../client/index.js";
import { $, setText } from "./dom.js";

const DEADLINE_MS = 10_000;
let token = "";

export const db = new Dayfly(new URL(".", location.href), {
  token: () => token,
  deadlineMs: DEADLINE_MS,
  // The page outlives restarts of `up`, whose new database never gets the earlier writes.
  session: false,
  exactNumbers: true,
  acceptIncomplete: true,
});

export async function fetchMetrics() {
  const headers = token ? { authorization: `Bearer ${token}` } : {};
  const response = await fetch("metrics", { headers, signal: AbortSignal.timeout(DEADLINE_MS) });
  if (!response.ok) throw new Error(`/metrics answered ${response.status}`);
  return response.text();
}

/** Shows an error in the element `id`, or asks for a token if that is what it takes. */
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
