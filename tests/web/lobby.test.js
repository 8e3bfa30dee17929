// Runs examples/lobby as it would be deployed: two nodes behind nginx, and users in a browser.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { readFile } from "node:fs/promises";
import { test } from "node:test";
import { promisify } from "node:util";
import { Dayfly } from "../../clients/js/src/index.js";
import {
  clusterName,
  dayfly,
  eventually,
  freePort,
  makeToken,
  setting,
  start,
  TOKEN_KEYS,
} from "../../clients/js/test/servers.js";
import { browse, shows } from "./browser.js";
import { installLobby } from "./lobby.js";
import { nginx } from "./nginx.js";

const run = promisify(execFile);
const LIMITED = "You can send three messages in ten minutes.";

/** Sends a message, and returns the error that the page shows, if any. */
async function send(page, text) {
  await page.fill("#text", text);
  await page.press("#text", "Enter");
  await page.waitForFunction(
    () => !document.getElementById("text").value || document.getElementById("error").textContent,
  );
  return page.textContent("#error");
}

test("the lobby", async (t) => {
  const cwd = await installLobby(t);
  const ports = await Promise.all(Array.from({ length: 4 }, freePort));
  const [app, issuer, ...nodeUrls] = ports.map((port) => `http://127.0.0.1:${port}`);
  const { origin, url } = await nginx(t, nodeUrls, { locations: `location / { proxy_pass ${app}; }` });
  const env = {
    PORT: ports[0],
    ORIGIN: origin,
    ISSUER: issuer,
    DAYFLY_URL: url,
    DAYFLY_TOKEN: makeToken("--may", "read,write,delete"),
    SESSION_SECRET: "made-up secret",
  };
  const startScript = (script) => start(t, process.execPath, [script], { cwd, env, ready: /is at (\S+)/ });
  const [, rules] = /--token-rules '(.*)'/.exec(await readFile(`${cwd}/README.md`, "utf8"));
  const flags = `--broker ${setting("DAYFLY_TEST_BROKER")} --token-keys ${TOKEN_KEYS} --token-rules ${rules}
    --token-jwks ${issuer}/jwks --token-issuer ${issuer} --token-audience lobby`.split(/\s+/);
  const startNode = (cluster, url) =>
    dayfly(t, ["node", ...flags, "--cluster", cluster, "--listen", new URL(url).host]);
  const startNodes = (cluster) => Promise.all(nodeUrls.map((url) => startNode(cluster, url)));

  await startScript("provider.js");
  const [first, second] = await startNodes(clusterName());
  const server = await startScript("server.js");
  const open = await browse(t);
  async function logIn(name) {
    const page = await open(origin);
    // The provider's login form would load a web font.
    await page.route(/^https:/, (route) => route.abort());
    await page.click("#login");
    await page.fill("[name=login]", name);
    await page.fill("[name=password]", "any");
    await page.click("button:text('Sign-in')");
    await page.click("button:text('Continue')");
    await shows(page, "#name", name);
    return page;
  }
  const [anna, ben] = [await logIn("anna"), await logIn("anna/<i>ben")];
  const bothShow = (selector, text) => Promise.all([anna, ben].map((page) => shows(page, selector, text)));

  await t.test("shows who is online", () => bothShow("#online li", "anna/<i>ben|anna"));

  await t.test("confines a provider's token to its rules", async () => {
    const { token } = await ben.evaluate(async () => (await fetch("/api/me")).json());
    const db = new Dayfly(url, { token });
    await assert.rejects(db.ewflag("lobby/online/anna/<i>ben/here").enable(), { code: "forbidden" });
    await assert.rejects(db.orset("lobby/messages").add(["unlimited"]), { code: "forbidden" });
    await assert.rejects(db.page({ prefix: "session/" }), { code: "forbidden" });
  });

  await t.test("limits each user's messages", async () => {
    for (const text of ["1", "2", "3"]) assert.equal(await send(anna, text), "");
    assert.equal(await send(anna, "4"), LIMITED);
    assert.equal(await send(ben, "a"), "");
    await bothShow("#messages li", "anna: 1|anna: 2|anna: 3|anna/<i>ben: a");
  });

  await t.test("survives the death of a node", async () => {
    await first.kill();
    assert.equal(await send(anna, "5"), LIMITED);
    assert.equal(await send(ben, "b"), "");
    await bothShow("#messages li", /: a\|anna\/<i>ben: b$/);
  });

  await t.test("survives an export into a new cluster", async () => {
    const admin = { cwd, env: { DAYFLY_TOKEN: makeToken("--may", "read,write,delete,admin") } };
    await server.kill();
    await run(setting("DAYFLY"), ["export", "--url", url, "-o", "backup.jsonl"], admin);
    await second.kill();
    const cluster = clusterName();
    const importer = await startNode(cluster, "http://127.0.0.1:0");
    await run(setting("DAYFLY"), ["import", "--url", importer.url, "backup.jsonl"], admin);
    await startNodes(cluster);
    await importer.end("SIGTERM");
    await startScript("server.js");
    // nginx avoids nodes that have failed for a while, which is longer than the stores wait.
    await eventually(async () => assert.equal((await fetch(`${url}/readyz`)).status, 200));

    assert.equal(await send(anna, "6"), LIMITED);
    assert.equal(await send(ben, "c"), "");
    assert.equal(await send(ben, "d"), LIMITED);
    await bothShow("#messages li", "anna: 1|anna: 2|anna: 3|anna/<i>ben: a|anna/<i>ben: b|anna/<i>ben: c");
    await bothShow("#online li", "anna/<i>ben|anna");
  });

  await t.test("ends the session and the presence of a user who logs out", async () => {
    await ben.click("#logout");
    await shows(ben, "#login", "Log in");
    await shows(anna, "#online li", "anna");
  });

  assert.deepEqual(open.faults, []);
});
