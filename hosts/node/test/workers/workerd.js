// Runs a Worker in workerd, Cloudflare's runtime. It can reach only loopback addresses.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { cpSync, mkdirSync, readdirSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { build } from "esbuild";
import workerd from "workerd";
import { eventually, freePort, setting, start } from "../../../../clients/js/test/servers.js";
import { scratchDirectory } from "../databases.js";

export const OPEN = { DAYFLY_ALLOW_ANONYMOUS: true };

/**
 * Starts one isolate with the Durable Objects, `home`, and others that are bound to them, `edges`.
 * With `hasHome: false`, the Worker has no such objects. `stored` is a directory whose copy becomes
 * their storage.
 */
export async function deploy(t, options = {}) {
  const { main = "worker.js", edges = 1, flags = [] } = options;
  const cwd = scratchDirectory();
  await bundle(main, cwd);
  const storage = `${cwd}/storage`;
  if (options.stored) cpSync(options.stored, storage, { recursive: true });
  const names = ["home", ...Array.from({ length: edges }, (_, index) => `edge${index}`)];
  const ports = new Map();
  for (const name of names) ports.set(name, await freePort());
  let server;
  const restart = async (changes = {}) => {
    await server?.kill();
    writeFileSync(`${cwd}/config.capnp`, configuration(cwd, names, ports, { ...options, ...changes }));
    const args = ["serve", "config.capnp", "--control-fd=1", ...flags];
    server = await start(t, workerd.default, args, { cwd, ready: /"port":(\d+)/ });
    await eventually(() => names.forEach((name) => assert.ok(server.output.includes(`"${name}","port"`))));
  };
  await restart();
  const [home, ...others] = names.map((name) => new Isolate(`http://127.0.0.1:${ports.get(name)}`));
  const stop = () => server.kill();
  return {
    home,
    edge: others[0],
    edges: others,
    restart,
    stop,
    storage,
    output: () => server.output,
    pid: () => server.pid,
  };
}

class Isolate {
  /** After long work, workerd may close a connection as idle although a request has arrived on it. */
  connection = "close";

  constructor(url) {
    this.url = url;
  }

  /** Runs one of the Worker's actions, and returns its result. */
  run(action, ...args) {
    return this.runUntil(AbortSignal.timeout(90_000), action, ...args);
  }

  async runUntil(signal, action, ...args) {
    const request = { method: "POST", headers: { connection: this.connection }, body: JSON.stringify(args), signal };
    const response = await fetch(`${this.url}/run/${action}`, request);
    const text = await response.text();
    assert.equal(response.status, 200, text);
    return JSON.parse(text);
  }
}

/** Runs a command of `dayfly`. */
export function command(...args) {
  return new Promise((resolve) => {
    const finish = (error, stdout, stderr) => resolve({ code: error?.code ?? 0, stdout, output: stdout + stderr });
    execFile(setting("DAYFLY"), args, finish);
  });
}

function bundle(main, cwd) {
  mkdirSync(`${cwd}/storage`);
  return build({
    entryPoints: [fileURLToPath(new URL(main, import.meta.url))],
    outfile: `${cwd}/main.js`,
    bundle: true,
    format: "esm",
    loader: { ".wasm": "copy" },
    external: ["cloudflare:*", "node:*", "events", "async_hooks"],
  });
}

function configuration(cwd, names, ports, options) {
  const wasm = readdirSync(cwd).filter((file) => file.endsWith(".wasm"));
  const socket = (name) => `(name = "${name}", address = "127.0.0.1:${ports.get(name)}", service = "${name}")`;
  return `using Workerd = import "/workerd/workerd.capnp";
    const modules :List(Workerd.Worker.Module) = [
      (name = "main.js", esModule = embed "main.js"),
      ${wasm.map((file) => `(name = "${file}", wasm = embed "${file}")`)}
    ];
    const config :Workerd.Config = (
      services = [
        (name = "internet", network = (allow = ["local"])),
        (name = "storage", disk = (path = "storage", writable = true)),
        ${names.map((name) => service(name, options))}
      ],
      sockets = [${names.map(socket)}],
      v8Flags = ["--expose-gc"],
    );`;
}

function service(name, { vars = {}, date = "2027-01-01", hasHome = true }) {
  const classes = Object.entries(hasHome ? { DAYFLY: "ObservedHome", COUNTER: "PlainCounter" } : {});
  const bindings = [
    ...Object.entries(vars).map(([key, value]) => `(name = "${key}", json = ${JSON.stringify(JSON.stringify(value))})`),
    ...classes.map(
      ([key, it]) => `(name = "${key}", durableObjectNamespace = (className = "${it}", serviceName = "home"))`,
    ),
  ];
  const namespaces = classes.map(([key, it]) => `(className = "${it}", uniqueKey = "${key}", enableSql = true)`);
  const objects = `durableObjectNamespaces = [${namespaces}], durableObjectStorage = (localDisk = "storage")`;
  return `(name = "${name}", worker = (
    modules = .modules, compatibilityDate = "${date}", compatibilityFlags = ["nodejs_compat"],
    bindings = [${bindings}], ${name === "home" ? objects : ""}
  ))`;
}
