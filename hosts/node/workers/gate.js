// Answers requests without credentials in the Worker, because each one that reaches the home is billed.

import { env } from "cloudflare:workers";
import { startRuntime } from "./component.js";
import { closedReply, NO_BODY, publicCall, toResponse } from "./messages.js";
import { realNow } from "./real-time.js";
import { isS3Request, s3Error } from "./s3.js";
import { WorkerSettings } from "./settings.js";

/** How long an isolate repeats the home's response to `/readyz`, or that its API is closed. */
const REMEMBER_MS = 10_000;

/** @type {import("../src/link.js").Runtime | null | undefined} It has no data, and only checks access. */
let checker;
/** @type {Map<string, {until: number, reply: import("./messages.js").Reply}>} */
const remembered = new Map();

/**
 * @param {Request} request
 * @param {string} home Identifies the Durable Object.
 * @param {() => Promise<Response>} forward
 */
export async function passGate(request, home, forward) {
  if (request.headers.has("authorization") || request.headers.has("dayfly-authorization")) return forward();
  if (isS3Request(request)) {
    return toResponse(s3Error(403, "AccessDenied", "the request must be signed with the Worker's DAYFLY_S3_SECRET"));
  }
  const isReadiness = new URL(request.url).pathname === "/readyz" && !request.headers.has("origin");
  const key = `${home} ${isReadiness ? request.method : ""}`;
  const reply = recall(key) ?? (isReadiness ? undefined : check(request));
  if (reply) return toResponse(reply);
  // This Worker may merely be bound to a home that has other settings.
  const response = await forward();
  if (!(response.status === 403 || (isReadiness && response.ok))) return response;
  const body = await response.text();
  if (response.ok) remember(key, { status: 200, headers: "", body });
  else if (body === closedReply().body) remember(key, closedReply());
  return new Response(body, response);
}

function recall(/** @type {string} */ key) {
  for (const [other, { until }] of remembered) {
    if (until > realNow()) break;
    remembered.delete(other);
  }
  return remembered.get(key)?.reply;
}

function remember(/** @type {string} */ key, /** @type {import("./messages.js").Reply} */ reply) {
  if (!remembered.has(key)) remembered.set(key, { until: realNow() + REMEMBER_MS, reply });
}

/** Returns the response, unless the request may pass, for example because its query has a ticket. */
function check(/** @type {Request} */ request) {
  const runtime = (checker = checker === undefined ? startChecker() : checker);
  if (!runtime) return undefined;
  const { caller, method, target, headers, body } = publicCall(request, NO_BODY);
  const immediate = runtime.request(0, caller, method, target, headers, body);
  if (immediate) return immediate;
  /** @type {{tag: string, val: import("./messages.js").Reply}[]} */
  const commands = runtime.poll().commands;
  runtime.cancel(0);
  return commands.find(({ tag, val }) => tag === "respond" && val.status === 401)?.val;
}

function startChecker() {
  const { variables } = new WorkerSettings(env);
  if (!variables.DAYFLY_TOKEN_KEYS && !variables.DAYFLY_TOKEN_JWKS) return null;
  try {
    const { runtime } = startRuntime(variables, "reader");
    return runtime.setting("token-keys") || runtime.setting("token-jwks") ? runtime : null;
  } catch {
    // The home reports the wrong setting.
    return null;
  }
}
