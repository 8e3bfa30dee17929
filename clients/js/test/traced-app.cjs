// Increments a counter under OpenTelemetry's HTTP instrumentation, and prints the new value.
// Arguments: URL TOKEN. There is no exporter, so no span leaves the process.

const { propagation } = require("@opentelemetry/api");
const { HttpInstrumentation } = require("@opentelemetry/instrumentation-http");

// This header proves that a request went through the instrumentation.
propagation.setGlobalPropagator({
  inject: (context, headers, setter) => setter.set(headers, "x-traced", "true"),
  extract: (context) => context,
  fields: () => ["x-traced"],
});
new HttpInstrumentation().enable();
// The instrumentation patches the module when it is first required.
require("node:http");

import("dayfly").then(async ({ Dayfly }) => {
  const [url, token] = process.argv.slice(2);
  const db = new Dayfly(url, { token, timeoutMs: 90_000, deadlineMs: 90_000 });
  console.log(await db.gcounter("visits").increment());
});
