#!/usr/bin/env node
// Runs an embedded replica as an HTTP server, configured by DAYFLY_* variables.

import { connect } from "../src/index.js";
import { onHangup } from "../src/terminal.js";

const DEFAULT_DIRECTORY = "./dayfly-data";

/**
 * Before the replica has started, there is nothing to save.
 * @type {() => unknown}
 */
let stop = () => process.exit();
onHangup(() => stop());

try {
  if (process.argv.length > 2) throw new Error("no arguments are accepted; set DAYFLY_BROKER, DAYFLY_LISTEN and so on");
  const data = process.env.DAYFLY_DATA || (process.env.DAYFLY_BROKER ? undefined : DEFAULT_DIRECTORY);
  const db = await connect({ data });
  if (data) console.error(`dayfly-embedded: data is kept in ${data === ":memory:" ? "memory only" : data}`);
  // `db.closed` reports the error.
  const close = () => db.close().catch(() => {});
  stop = close;
  process.once("SIGINT", close).once("SIGTERM", close);
  const listening = await db.listen().catch((error) => close().then(() => Promise.reject(error)));
  console.log(JSON.stringify({ listening }));
  const error = await db.closed;
  if (error) throw error;
} catch (/** @type {any} */ error) {
  console.error(`dayfly-embedded: ${error.message}`);
  process.exitCode = 1;
}
