// Requests outside the client, and the connection state in the page's header.

import { errorOf } from "../client/base/error.js";
import { $, setText } from "./dom.js";

const TIMEOUT_MS = 5000;

export const isTokenError = (/** @type {{status?: number}} */ { status }) => status === 401 || status === 403;

/** @type {(path: string, token: string) => Promise<string>} */
export async function fetchText(path, token) {
  // A header cannot hold other characters, which a pasted token may have picked up.
  const headers = token ? { authorization: `Bearer ${token.replace(/[^!-~]/g, "?")}` } : undefined;
  const response = await fetch(path, { headers, cache: "no-store", signal: AbortSignal.timeout(TIMEOUT_MS) });
  const text = await response.text();
  if (!response.ok) throw errorOf("the server", response.status, text);
  return text;
}

/**
 * Returns the token's grants, or undefined if the server is unavailable. Throws if it rejects the
 * token.
 * @type {(token: string) => Promise<import("./rights.js").Grant[] | undefined>}
 */
export async function fetchGrants(token) {
  try {
    const { grants } = JSON.parse(await fetchText("v1/grants", token));
    showProblem("");
    return grants;
  } catch (error) {
    if (isTokenError(error)) {
      showProblem("");
      throw error;
    }
    showProblem(error.status ? "The server is unavailable." : "No connection.");
    return undefined;
  }
}

function showProblem(/** @type {string} */ problem) {
  document.body.classList.toggle("offline", Boolean(problem));
  setText($("connection"), problem ? `${problem} This page may be out of date.` : "Connected");
}
