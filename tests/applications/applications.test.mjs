// A bundled Next.js application with an embedded replica and a Django application, in one cluster.
// Both are installed from the built packages. `node --test tests/applications/applications.test.mjs`
// needs the npm and Python registries, and these variables:
//
//   DAYFLY_TEST_PACKAGES  the directory with the npm tarballs and the wheel
//   DAYFLY                the binary
//   DAYFLY_TEST_BROKER    the URL of a RabbitMQ

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { cpSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { resolve } from "node:path";
import { test } from "node:test";
import { clusterName, dayfly, eventually, freePort, setting, start } from "../../clients/js/test/servers.js";

const STEP_TIMEOUT_MS = 900_000;
const ENV = { ...process.env, NEXT_TELEMETRY_DISABLED: "1", PYTHONPATH: "" };
const NEXT_READY = /(http:[/\d.:]+).*Ready/s;
const TOP_LEVEL_ROUTE = `import { connectShared } from "dayfly-embedded";
const db = await connectShared({ data: "dayfly-data" });
export const GET = async () => Response.json(await db.gcounter("visits").get());`;
const SCRATCH = mkdtempSync(`${tmpdir()}/dayfly-applications-`);
process.on("exit", () => rmSync(SCRATCH, { recursive: true }));

test("Next.js and Django in one cluster", async (t) => {
  const [broker, cluster] = [setting("DAYFLY_TEST_BROKER"), clusterName()];
  const node = await dayfly(t, ["node", "--broker", broker, "--cluster", cluster]);
  const django = await startBackend(t, { DAYFLY_URL: node.url });
  const next = await startStorefront(t, { DAYFLY_BROKER: broker, DAYFLY_CLUSTER: cluster });

  await t.test("the route from the guide counts visits", async () => {
    for (const count of [1, 2]) assert.equal(await send("POST", `${next}/visits`), count);
  });

  await t.test("a flag that either defines gives each user the same variant in both", async () => {
    const variants = async (/** @type {string} */ site) => {
      const found = [];
      for (let user = 0; user < 20; user++) found.push(await send("GET", `${site}/checkout`, `user-${user}`));
      return found;
    };
    for (const [writer, reader, value] of [
      [next, django, "blue"],
      [django, next, "green"],
    ]) {
      const flag = { value: "old", overrides: { "user-0": "beta" }, rollout: [{ percent: 50, value }] };
      await send("PUT", `${writer}/checkout`, "", flag);
      const expected = await variants(writer);
      assert.deepEqual(new Set(expected), new Set(["old", "beta", value]));
      await eventually(async () => assert.deepEqual(await variants(reader), expected));
    }
  });

  await t.test("both count against one rate limit, for short and long ids", async () => {
    for (const user of ["anna", "t".repeat(2000)]) {
      for (const [used, site] of [next, django, next, django, next, django].entries()) {
        const left = Math.max(0, 4 - used);
        await eventually(async () => assert.equal((await send("POST", `${site}/checkout?peek`, user)).remaining, left));
        assert.equal((await send("POST", `${site}/checkout`, user)).allowed, left > 0);
      }
    }
  });

  await t.test("Django keeps its sessions in the cluster", async () => {
    const cookie = (await fetch(`${django}/visits`)).headers.get("set-cookie").split(";")[0];
    assert.equal(await (await fetch(`${django}/visits`, { headers: { cookie } })).json(), 2);
  });

  await t.test("all routes of Next.js use one replica", async () => {
    const { members } = await send("GET", `${node.url}/v1/members`);
    assert.equal(members.filter(({ host }) => host === "embedded").length, 1);
  });
});

test("next dev keeps its data in a directory", async (t) => {
  const project = installStorefront("development");
  // Next.js also loads a dynamic route's module in a helper process.
  mkdirSync(`${project}/app/[key]`);
  writeFileSync(`${project}/app/[key]/route.js`, TOP_LEVEL_ROUTE);
  for (const before of [0, 2]) {
    await t.test(`after ${before} visits`, async (t) => {
      const args = ["node_modules/.bin/next", "dev", "--hostname", "127.0.0.1", "--port", String(await freePort())];
      // SIGKILL would leave its server process running.
      const options = { cwd: project, env: ENV, ready: NEXT_READY, stop: "SIGINT" };
      const { url } = await start(t, process.execPath, args, options);
      for (const count of [before + 1, before + 2]) {
        assert.equal(await send("POST", `${url}/visits`), count);
        assert.equal(await send("GET", `${url}/read`), count);
      }
    });
  }
});

/** Installs the application with the guide's route, and returns its directory. */
function installStorefront(/** @type {string} */ directory) {
  const project = copyProject("storefront", directory);
  const guide = readFileSync(new URL("../../docs/guides/embedded.md", import.meta.url), "utf8");
  mkdirSync(`${project}/app/visits`);
  writeFileSync(`${project}/app/visits/route.js`, /^\/\/ app\/visits\/route.js\n[^`]*/m.exec(guide)[0]);
  run(project, "npm", "install", "--no-audit", "--no-fund", findPackage(/^dayfly-embedded-.*\.tgz$/));
  return project;
}

/** Builds the application, deletes all but its standalone output, and returns its URL. */
async function startStorefront(t, /** @type {Record<string, string>} */ settings) {
  const project = installStorefront("production");
  const route = `${project}/app/visits/route.js`;
  // As the guide says, a server with a broker omits `data`.
  writeFileSync(route, readFileSync(route, "utf8").replace(/\{ data: .* \}/, ""));
  const log = run(project, "node_modules/.bin/next", "build");
  await t.test("the build reports no problem with the package", () => assert.doesNotMatch(log, /dayfly-embedded/));
  renameSync(`${project}/.next/standalone`, `${SCRATCH}/deployed`);
  rmSync(project, { recursive: true });
  // Next.js takes port 0 to mean its default port.
  const env = { ...ENV, ...settings, HOSTNAME: "127.0.0.1", PORT: await freePort() };
  return (await start(t, process.execPath, [`${SCRATCH}/deployed/server.js`], { env, ready: NEXT_READY })).url;
}

async function startBackend(t, /** @type {Record<string, string>} */ settings) {
  const cwd = copyProject("backend");
  const [python, wheel] = [`${cwd}/venv/bin/python`, findPackage(/^dayfly-.*-any\.whl$/)];
  run(cwd, "python3", "-m", "venv", "venv");
  run(cwd, python, "-m", "pip", "install", "--no-compile", "-c", "constraints.txt", `${wheel}[django,openfeature]`);
  return (await start(t, python, ["app.py"], { cwd, env: { ...ENV, ...settings }, ready: /(http:.*)\n/ })).url;
}

function copyProject(/** @type {string} */ name, directory = name) {
  cpSync(new URL(name, import.meta.url), `${SCRATCH}/${directory}`, { recursive: true });
  return `${SCRATCH}/${directory}`;
}

function findPackage(/** @type {RegExp} */ pattern) {
  const directory = setting("DAYFLY_TEST_PACKAGES");
  const names = readdirSync(directory).filter((name) => pattern.test(name));
  assert.equal(names.length, 1, `${directory} must have exactly one file that matches ${pattern}`);
  return resolve(directory, names[0]);
}

function run(/** @type {string} */ cwd, /** @type {string} */ program, /** @type {string[]} */ ...args) {
  const { status, error, stdout, stderr } = spawnSync(program, args, {
    cwd,
    env: ENV,
    encoding: "utf8",
    timeout: STEP_TIMEOUT_MS,
  });
  assert.equal(status, 0, error ?? stdout + stderr);
  return stdout + stderr;
}

async function send(/** @type {string} */ method, /** @type {string} */ url, user = "", body = undefined) {
  const response = await fetch(url, { method, headers: { "x-user": user }, body: JSON.stringify(body) });
  const text = await response.text();
  assert.equal(response.status, 200, `${method} ${url}: ${text}`);
  return JSON.parse(text);
}
