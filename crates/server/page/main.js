// Asks for an access token if necessary, and shows the panels that it can use. The token is kept in
// memory only, because another program may later serve the same origin.

import { mountBackup } from "./backup.js";
import { dismissChanges } from "./changes.js";
import { mountCluster } from "./cluster.js";
import { fetchGrants, isTokenError } from "./connection.js";
import { mountDefinitions } from "./definitions.js";
import { $, setText } from "./dom.js";
import { Editor } from "./editor.js";
import { mountFlags } from "./flags.js";
import { KeyList } from "./keys.js";
import { pause } from "./poller.js";
import { Session } from "./session.js";

$("forget").onclick = () => location.reload();
$("login").onsubmit = (/** @type {Event} */ event) => {
  event.preventDefault();
  const token = $("token").value.trim();
  $("token").value = "";
  void run(token);
};
document.addEventListener("keydown", ({ key, target }) => {
  if (key !== "Escape") return;
  const own = target instanceof Element && target.closest("form");
  for (const form of own ? [own] : Array.from(document.forms)) if (form.matches(".control")) form.reset();
});
void run("");

/** Shows the panels and checks the connection until the server rejects the token. */
async function run(/** @type {string} */ token) {
  $("login").hidden = true;
  /** @type {Session | undefined} */
  let session;
  for (let wasConnected = true; ; await pause()) {
    try {
      const grants = await fetchGrants(token);
      if (grants && !wasConnected) session?.refresh();
      if (grants) session ??= start(token, grants);
      wasConnected = Boolean(grants);
    } catch (error) {
      if (!isTokenError(error)) throw error;
      session?.end();
      return askForToken(error);
    }
  }
}

/** @type {(token: string, grants: import("./rights.js").Grant[]) => Session} */
function start(token, grants) {
  dismissChanges();
  const session = new Session(token, grants);
  mountFlags(session);
  mountBackup(session);
  const editor = new Editor(session);
  new KeyList(session, editor).start();
  editor.start();
  mountDefinitions(session);
  mountCluster(session);
  $("forget").hidden = !token;
  return session;
}

function askForToken(/** @type {Error & {code: string}} */ error) {
  document.title = "Dayfly";
  setText($("cluster"), "");
  setText($("login-error"), error.code === "no_token" ? "" : error.message);
  $("login").hidden = false;
  $("forget").hidden = true;
  $("token").focus();
}
