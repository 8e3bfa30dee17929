// Loads the modules that only some replicas need, on first use. This file is CommonJS because an ES
// module can load another one on demand only asynchronously.

exports.loadAmqp = () => require("amqplib/callback_api");
exports.loadHttp = () => require("node:http");
exports.loadTls = () => require("node:tls");

// With SnapStart, a module that is in the snapshot costs the first invocation nothing.
if (process.env.AWS_LAMBDA_INITIALIZATION_TYPE === "snap-start") exports.loadAmqp();
