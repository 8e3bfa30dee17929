import assert from "node:assert/strict";
import { copyFileSync, readFileSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { makeToken, TOKEN_KEYS } from "../../../../clients/js/test/servers.js";
import { scratchDirectory } from "../databases.js";
import { blocks, linkPackages } from "../pages.js";
import { installTarball, ROOT, runIn } from "../tarball.js";
import { command } from "./workerd.js";
import { develop, offline, WRANGLER } from "./wrangler.js";

Object.assign(process.env, offline(scratchDirectory()));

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
    const { url } = await develop(t, cwd);
    const visit = async () => (await (await fetch(url)).text()).trim();
    assert.equal(await visit(), "Welcome");
    assert.match(await (await fetch(`${url}/db`)).text(), /<title>Dayfly/);
    const enable = ["update", "lwwregister", "flags/sale", "set", "true", "--url", `${url}/db`];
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
    const types = `${ROOT}/node_modules/@cloudflare/workers-types/index.d.ts`;
    runIn(cwd, `${ROOT}/node_modules/.bin/tsc`, ...flags, types, "typed.ts");
  });
});

test("the manual's Workers", async (t) => {
  const cwd = scratchDirectory();
  const [configuration] = blocks("docs/guides/workers.md", "toml");
  writeFileSync(`${cwd}/package.json`, "{}");
  installTarball(cwd);
  linkPackages(cwd, "hono");
  function run(t, source, bindings = "") {
    writeFileSync(`${cwd}/worker.js`, source);
    writeFileSync(`${cwd}/wrangler.toml`, configuration + bindings);
    return develop(t, cwd);
  }

  await t.test("count visits", async (t) => {
    const { url } = await run(t, blocks("docs/guides/workers.md")[0]);
    for (const count of [1, 2]) assert.equal(await (await fetch(url)).json(), count);
  });

  await t.test("log in with Hono, and limit the attempts", async (t) => {
    const { url } = await run(t, blocks("docs/guides/hono.md")[0]);
    const post = (path, headers) => fetch(url + path, { method: "POST", headers });
    assert.equal((await fetch(url)).status, 401);
    assert.equal((await post("/logout")).status, 200);
    const headers = { cookie: (await post("/login/anna")).headers.get("set-cookie").split(";")[0] };
    assert.equal(await (await fetch(url, { headers })).text(), "Hello, anna");
    await post("/logout", headers);
    assert.equal((await fetch(url, { headers })).status, 401);
    assert.match(await (await fetch(`${url}/db`)).text(), /<title>Dayfly/);
    for (const status of [200, 200, 429]) assert.equal((await post("/login/ben")).status, status);
  });

  await t.test("copy Workers KV", async (t) => {
    const [setup] = blocks("docs/guides/workers.md")[0].split("export default");
    const source = `${setup}${blocks("docs/guides/moving-data.md")[1].replace("export ", "")}
      export default {
        async fetch() {
          for (let n = 0; n < 201; n++) await env.KV.put("kv/" + n, "é" + n, n ? {} : { expirationTtl: 500 });
          const cursor = await copyPage(env.KV, db, await copyPage(env.KV, db));
          const { value, expiresAt } = await db.lwwregister("kv/0").read();
          return Response.json([cursor, await db.count({ prefix: "kv/" }), value, expiresAt - Date.now() < 501_000]);
        },
      };`;
    const { url } = await run(t, source, '[[kv_namespaces]]\nbinding = "KV"\nid = "local"\n');
    assert.deepEqual(await (await fetch(url)).json(), [null, 201, "é0", true]);
  });
});
