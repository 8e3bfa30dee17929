// Replicas that outlive the module that started them. `connectShared` is documented in index.d.ts.

import { connect, Dayfly, IS_CLOSING } from "./database.js";
import { processWideMap } from "./process-wide.js";
import { splitOptions } from "./settings.js";

/**
 * The replicas by their options.
 * @type {Map<string, Promise<Dayfly>>}
 */
const replicas = processWideMap("sharedReplicas");

/** @returns {Promise<Dayfly>} */
export async function connectShared(/** @type {import("../index.js").EmbeddedOptions} */ options = {}) {
  const key = keyOf(options);
  const existing = replicas.get(key);
  if (!existing) {
    const starting = start(options);
    const forget = () => void replicas.delete(key);
    replicas.set(key, starting);
    starting.then((db) => db.closed.then(forget), forget);
    return starting;
  }
  const db = await existing;
  if (!db[IS_CLOSING]) return db;
  // Its successor may need the same name or data directory.
  await db.closed;
  return connectShared(options);
}

/**
 * Next.js loads a route's module in a helper process too, only to read its exports. The server may
 * hold the data directory meanwhile, so the helper must not wait for the start.
 */
async function start(/** @type {import("../index.js").EmbeddedOptions} */ options) {
  return process.env.IS_NEXT_WORKER ? new Dayfly(options) : connect(options);
}

/** Leaves out the contents of `process.env`, which take too long to list for every request. */
function keyOf(/** @type {import("../index.js").EmbeddedOptions} */ options) {
  const usesProcessEnv = (options?.env ?? process.env) === process.env;
  const { client, settings, environment } = splitOptions(options, {});
  const values = Object.entries(client).filter(([, value]) => typeof value !== "function");
  const variables = usesProcessEnv ? [] : environment.filter(([name]) => /^(DAYFLY|AWS)_/.test(name));
  return JSON.stringify([usesProcessEnv, [...values, ...settings, ...variables].map(String).sort()]);
}
