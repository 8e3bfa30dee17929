// Follows the pages of the manual that build something on Node.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, symlinkSync, writeFileSync } from "node:fs";
import { request } from "node:http";
import { test } from "node:test";
import { Dayfly } from "dayfly-embedded";
import Redis from "ioredis";
import { Dayfly as Client } from "../../../clients/js/src/index.js";
import {
  clusterName,
  eventually,
  freePort,
  reservePort,
  setting,
  start,
  TOKEN_KEYS,
  up,
} from "../../../clients/js/test/servers.js";
import { scratchDirectory } from "./databases.js";
import { blocks, linkPackages } from "./pages.js";
import { ROOT, runIn } from "./tarball.js";

const cwd = scratchDirectory();
mkdirSync(`${cwd}/node_modules`);
symlinkSync(ROOT, `${cwd}/node_modules/dayfly-embedded`);
symlinkSync(`${ROOT}/../../clients/js`, `${cwd}/node_modules/dayfly`);
linkPackages(cwd, "express", "express-rate-limit", "express-session", "hono", "@hono", "ioredis");

function save(name, page) {
  // The broker log of a fixed cluster name would keep the data of earlier runs.
  writeFileSync(`${cwd}/${name}`, blocks(`docs/${page}`)[0].replace('"shop"', `"${clusterName()}"`));
  return name;
}

/** The site's console is a hundred ports further. */
function portWithConsole() {
  return eventually(async () => {
    const port = await freePort();
    await reservePort(port + 100);
    return port;
  });
}

test("Getting started", async (t) => {
  const app = save("app.mjs", "getting-started.md");
  const [first, second] = [await portWithConsole(), await portWithConsole()];
  const run = (port, env = {}) => start(t, process.execPath, [app, port], { cwd, env, ready: /(http:\S+)/ });
  let site = await run(first);
  const login = await fetch(`${site.url}login/anna`, { redirect: "manual" });
  const headers = { cookie: login.headers.get("set-cookie").split(";")[0] };
  const visit = async ({ url }) => (await fetch(url, { headers })).json();
  assert.deepEqual(await visit(site), { visits: 1, user: "anna", isSale: false });
  assert.match(await (await fetch(`http://127.0.0.1:${first + 100}/`)).text(), /<title>Dayfly/);
  await new Client(`http://127.0.0.1:${first + 100}`).lwwregister("flags/sale").set(true);
  assert.deepEqual(await site.end("SIGINT"), [0, null]);

  const env = { DAYFLY_BROKER: setting("DAYFLY_TEST_BROKER") };
  site = await run(first, env);
  assert.deepEqual(await visit(site), { visits: 2, user: "anna", isSale: true });
  const other = await run(second, env);
  assert.deepEqual(await visit(other), { visits: 3, user: "anna", isSale: true });
  assert.deepEqual(await site.end("SIGINT"), [0, null]);
  const statuses = [];
  for (let count = 0; count < 21; count++) statuses.push((await fetch(other.url, { headers })).status);
  assert.deepEqual([statuses[0], statuses[20]], [200, 429]);
});

test("Testing your application", () => {
  const args = ["-u", "NODE_TEST_CONTEXT", process.execPath, "--test-reporter=tap"];
  assert.match(runIn(cwd, "env", ...args, save("code.test.mjs", "guides/testing.md")), /^# pass 1$/m);
});

test("Live pages in a browser limits each user to their own keys", async (t) => {
  const { tokenFor } = await import(`${cwd}/${save("token.mjs", "guides/browsers.md")}`);
  const database = new Dayfly({ env: {}, data: ":memory:", tokenKeys: TOKEN_KEYS, log() {} });
  t.after(() => database.close());
  process.env.DAYFLY_TOKEN_KEYS = TOKEN_KEYS;
  t.after(() => delete process.env.DAYFLY_TOKEN_KEYS);
  const db = new Client(await database.listen(0), { token: () => tokenFor("ann") });
  assert.equal(await db.gcounter("users/ann/likes").increment(), 1);
  assert.equal(await db.lwwregister("flags/sale").get(), null);
  await assert.rejects(db.gcounter("users/anna/likes").get(), { code: "forbidden" });
  await assert.rejects(db.lwwregister("flags/sale").set(true), { code: "forbidden" });
  const fill = async () => {
    for (let count = 0; count < 20; count++) await db.lwwregister(`users/ann/${count}`).set("x".repeat(60_000));
  };
  await assert.rejects(fill, { code: "quota_exceeded", outcome: "refused" });
});

test("Moving data copies Redis, also twice", async (t) => {
  const [port, { url }] = [await freePort(), await up(t, "--replicas", "1")];
  await start(t, "redis-server", ["--bind", "127.0.0.1", "--port", port, "--save", ""], { ready: /(Ready) to accept/ });
  const redis = new Redis(port);
  await redis.mset({ name: "é", "count:up": "9007199254740993", "count:down": -2, "count:none": 0 });
  await redis.multi().hset("user", { a: "1", b: "x" }).sadd("tags", "red").expire("tags", 500).lpush("list", 1).exec();
  const binary = Buffer.of(0x80);
  await redis.mset({ bits: binary, "count:float": "1.5", marked: "\ufeffa" });
  await redis.multi().hset("fields", binary, "a").hset("values", "a", binary).sadd("members", "a", binary).exec();
  await redis
    .multi()
    .set(binary, "a")
    .hset("large", { a: "1", b: "x".repeat(70_000) })
    .exec();
  redis.disconnect();
  const env = { REDIS_URL: `127.0.0.1:${port}`, DAYFLY_URL: url };
  for (let run = 0; run < 2; run++) {
    const { status, stderr } = spawnSync(process.execPath, [save("move.mjs", "guides/moving-data.md")], { cwd, env });
    const named = Array.from(String(stderr).matchAll(/^not copied: "(.*?)"/gm), ([, key]) => key).sort();
    const expected = ["bits", "count:float", "fields", "large", "list", "members", "values", "\ufffd"];
    assert.deepEqual([status, named], [1, expected]);
  }

  const db = new Client(url);
  // A counter that is missing reads as 0.
  assert.deepEqual([await db.count(), await db.pncounter("count:none").get()], [6, 0]);
  assert.equal(await db.lwwregister("marked").get(), "\ufeffa");
  await eventually(async () => assert.equal(await db.lwwregister("name").get(), "é"));
  assert.equal(await db.pncounter("count:up").get(), 9007199254740993n);
  assert.equal(await db.pncounter("count:down").get(), -2);
  assert.deepEqual(await db.map("user").get(), { a: { lwwregister: "1" }, b: { lwwregister: "x" } });
  const tags = await db.orset("tags").read();
  assert.deepEqual(tags.value, ["red"]);
  assert.ok(tags.expiresAt > Date.now() && tags.expiresAt <= Date.now() + 500_000);
});

test("the Hono guide on Node limits each address, whatever header it sends", async (t) => {
  const routes = blocks("docs/guides/hono.md")[0]
    .replace(/^.*(cloudflare:workers|dayfly-embedded\/workers|"\/db\/\*").*\n/gm, "")
    .replace(/^const db = .*/m, 'const db = await connect({ data: ":memory:" });');
  const source = `import { serve } from "@hono/node-server";
    import { connect } from "dayfly-embedded";
    ${routes}
    serve({ fetch: app.fetch, hostname: "127.0.0.1", port: 0 }, ({ port }) => console.log("http://127.0.0.1:" + port));`;
  writeFileSync(`${cwd}/hono.mjs`, source);
  const { url } = await start(t, process.execPath, ["hono.mjs"], { cwd, ready: /(http:\S+)\n/ });
  const statuses = [];
  for (const [index, localAddress] of ["127.0.0.1", "127.0.0.1", "127.0.0.1", "127.0.0.1", "127.0.0.2"].entries()) {
    const options = { method: "POST", localAddress, agent: false, headers: { "cf-connecting-ip": `192.0.2.${index}` } };
    const [response] = await once(request(`${url}/login/anna`, options).end(), "response");
    statuses.push(response.resume().statusCode);
  }
  assert.deepEqual(statuses, [200, 200, 200, 429, 200]);
});
