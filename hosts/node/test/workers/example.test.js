import assert from "node:assert/strict";
import { copyFileSync, readFileSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { makeToken, start, TOKEN_KEYS } from "../../../../clients/js/test/servers.js";
import { scratchDirectory } from "../databases.js";
import { installTarball, ROOT, runIn } from "../tarball.js";
import { command } from "./workerd.js";

const WRANGLER = `${ROOT}/node_modules/.bin/wrangler`;

// Wrangler must contact no one. Its banner checks for updates.
Object.assign(process.env, {
  WRANGLER_SEND_METRICS: "false",
  WRANGLER_SEND_ERROR_REPORTS: "false",
  WRANGLER_HIDE_BANNER: "true",
  CLOUDFLARE_CF_FETCH_ENABLED: "false",
  XDG_CONFIG_HOME: scratchDirectory(),
});

test("the example, with the packed package", async (t) => {
  const cwd = scratchDirectory();
  for (const file of ["package.json", "worker.js", "wrangler.toml"]) {
    copyFileSync(`${ROOT}/../../examples/workers/${file}`, `${cwd}/${file}`);
  }
  installTarball(cwd);

  await t.test("builds for a deployment", (t) => {
    const [size] = /Total Upload: .*/.exec(runIn(cwd, WRANGLER, "deploy", "--dry-run"));
    t.diagnostic(size);
    assert.ok(Number(/gzip: ([\d.]+) KiB/.exec(size)[1]) < 3000);
  });

  await t.test("follows its flag and limits its visitors", async (t) => {
    writeFileSync(`${cwd}/.dev.vars`, `DAYFLY_TOKEN_KEYS=${TOKEN_KEYS}\n`);
    const args = ["dev", "--local", "--ip", "127.0.0.1", "--port", "0", "--inspector-port", "0"];
    const { url } = await start(t, WRANGLER, args, { cwd, ready: /Ready on (http:[/\d.:]+)/, stop: "SIGTERM" });
    const visit = async () => (await (await fetch(url)).text()).trim();
    assert.equal(await visit(), "Welcome");
    const enable = ["update", "lwwregister", "flags/sale", "set", "true", "--url", url];
    assert.notEqual((await command(...enable)).code, 0);
    const { code, output } = await command(...enable, "--token", makeToken("--may", "read,write"));
    assert.equal(code, 0, output);
    for (let count = 2; count <= 5; count++) assert.equal(await visit(), "Everything is half price");
    assert.equal(await visit(), "Too many requests");
  });

  await t.test("compiles in strict TypeScript", () => {
    const bindings = `declare global {
      namespace Cloudflare { interface Env { DAYFLY: DurableObjectNamespace<import("./typed.js").DayflyHome> } }
    }`;
    const source = readFileSync(`${cwd}/worker.js`, "utf8").replace("async fetch(request", "$&: Request");
    writeFileSync(`${cwd}/typed.ts`, source + bindings);
    const flags = "--strict --noEmit --target es2022 --lib es2022 --module nodenext".split(" ");
    const types = `${ROOT}/node_modules/@cloudflare/workers-types/latest/index.d.ts`;
    runIn(cwd, `${ROOT}/node_modules/.bin/tsc`, ...flags, types, "typed.ts");
  });
});
