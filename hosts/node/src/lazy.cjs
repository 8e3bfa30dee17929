// Loads the modules that only some replicas need, on first use. This file is CommonJS because an ES
// module can load another one on demand only asynchronously.

exports.loadAmqp = () => withRequire(() => require("amqplib/callback_api"));
exports.loadConsole = () => require("../generated/console.cjs");
exports.loadHttp = () => withRequire(() => require("node:http"));
exports.loadTls = () => withRequire(() => require("node:tls"));
exports.loadZlib = () => withRequire(() => require("node:zlib"));
/** @type {() => Record<string, string>} */
exports.loadInlined = () => require("../generated/inlined.cjs");

/**
 * In an ES module bundle, esbuild looks for a global `require` to load Node's own modules. This
 * function provides one while `load` runs, so that the bundle needs no banner.
 * @template T
 * @param {() => T} load
 */
function withRequire(load) {
  if (/** @type {NodeJS.Module} */ (module).path || "require" in globalThis) return load();
  Reflect.set(globalThis, "require", process.getBuiltinModule);
  try {
    return load();
  } finally {
    Reflect.deleteProperty(globalThis, "require");
  }
}

// With SnapStart, a module that is in the snapshot costs the first invocation nothing.
if (process.env.AWS_LAMBDA_INITIALIZATION_TYPE === "snap-start") {
  if (/^\s*s3:/i.test(process.env.DAYFLY_BROKER ?? "")) {
    exports.loadHttp();
    exports.loadTls();
  } else exports.loadAmqp();
}
