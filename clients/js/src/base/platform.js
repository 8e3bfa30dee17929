// What the JavaScript runtime allows, and what the application has changed in it.

/** @type {any} */
const scope = globalThis;
/** Where the package undici and Node keep the dispatcher of `fetch`. */
const DISPATCHER = Symbol.for("undici.globalDispatcher.2");
/** Set by Lambda, Vercel, Netlify, Cloud Run, Google Cloud Functions, Azure Functions and OpenWhisk. */
const FUNCTION_VARIABLES = [
  "AWS_LAMBDA_FUNCTION_NAME",
  "AWS_LAMBDA_RUNTIME_API",
  "VERCEL",
  "NETLIFY",
  "K_SERVICE",
  "FUNCTION_TARGET",
  "FUNCTIONS_WORKER_RUNTIME",
  "__OW_API_HOST",
];
/** @type {WeakMap<object, boolean>} Whether a `fetch` or a dispatcher is Node's default one. */
const results = new WeakMap();

/** Returns whether I/O belongs to one incoming request, and must not be shared with another. */
export function isEdgeRuntime() {
  return "WebSocketPair" in scope || "EdgeRuntime" in scope;
}

/** Returns whether this is a server's process, which is not frozen or ended after a response. */
export function keepsRunning() {
  const { versions, env } = scope.process ?? {};
  // Deno may forbid reading the environment.
  if (!versions?.node || isEdgeRuntime() || "Deno" in scope) return false;
  return !FUNCTION_VARIABLES.some((name) => env[name]);
}

/** With a compatibility date before 2024-11-11, a Cloudflare Worker rejects the option `cache`. */
export function acceptsCacheOption() {
  return !("WebSocketPair" in scope) || "cache" in Request.prototype;
}

/** A framework that replaces `fetch`, as Next.js does, needs to see each call in its own context. */
export function groupsByDefault() {
  return hasNodeFetch() || ("document" in scope && !scope.process?.versions?.node);
}

/** Returns whether `node:http` reaches a server just as `fetch` would. */
export function isFetchUnconfigured() {
  return hasNodeFetch() && (!scope[DISPATCHER] || testOnce(scope[DISPATCHER], isDefaultAgent));
}

/** Loads a module of Node without an import, which bundlers for other runtimes would reject. */
export function builtinModule(/** @type {string} */ name) {
  return scope.process?.getBuiltinModule?.(name);
}

function hasNodeFetch() {
  return (
    typeof scope.fetch === "function" && testOnce(scope.fetch, (it) => String(it).includes("internal/deps/undici"))
  );
}

/** A proxy, a mock or a certificate authority shows in the agent's class or in its options. */
function isDefaultAgent(/** @type {any} */ agent) {
  const field = (/** @type {string} */ name) =>
    agent[Object.getOwnPropertySymbols(agent).find((it) => it.description === name) ?? ""];
  return (
    agent.constructor?.name === "Agent" &&
    agent.dispatch === Object.getPrototypeOf(agent).dispatch &&
    field("factory")?.name === "defaultFactory" &&
    Object.values(field("options") ?? [null]).every((value) => value === undefined || value === Infinity)
  );
}

function testOnce(/** @type {object} */ subject, /** @type {(subject: any) => boolean} */ test) {
  let result = results.get(subject);
  if (result === undefined) results.set(subject, (result = test(subject)));
  return result;
}
