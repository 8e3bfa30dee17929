// A user's first day with only Node and the tarballs: examples/presence in Next.js, the web console
// of dayfly-embedded, and a backup that moves into examples/workers.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { cpSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { after, test } from "node:test";
import { freePort, serve, start } from "../../clients/js/test/servers.js";
import { blocks } from "../../hosts/node/test/pages.js";
import { develop, offline } from "../../hosts/node/test/workers/wrangler.js";
import { browse, download, restore, ROOT, shows } from "./browser.js";
import { checkBasicEdits, logIn } from "./console.js";

const scratch = mkdtempSync(`${tmpdir()}/dayfly-only-node-`);
after(() => rmSync(scratch, { recursive: true }));
const env = {
  ...Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("DAYFLY"))),
  NEXT_TELEMETRY_DISABLED: "1",
  ...offline(scratch),
};
const shell = (cwd, line) => execFileSync("sh", ["-c", line], { cwd, env, encoding: "utf8" }).trim();

function copyExample(name) {
  const cwd = `${scratch}/examples/${name}`;
  cpSync(`${ROOT}/examples/${name}`, cwd, { recursive: true, filter: (path) => !/(node_modules|\.next)$/.test(path) });
  return cwd;
}

test("a day with only Node", async (t) => {
  const packages = `${scratch}/target/package`;
  shell(
    scratch,
    `mkdir -p ${packages} && npm pack --silent --pack-destination ${packages} ${ROOT}/clients/js ${ROOT}/hosts/node`,
  );
  const cwd = copyExample("presence");
  const setup = blocks("examples/presence/README.md", "sh")[0].split("npx dayfly-embedded")[0];
  const [token, key] = shell(cwd, `set -e; ${setup} echo "$DAYFLY_TOKEN_KEYS"`).split("\n").slice(-2);
  const url = `http://127.0.0.1:${await freePort()}`;
  Object.assign(env, { DAYFLY_TOKEN_KEYS: key });
  const startDatabase = () =>
    start(t, `${cwd}/node_modules/.bin/dayfly-embedded`, [], {
      env: { ...env, DAYFLY_DATA: ":memory:", DAYFLY_LISTEN: new URL(url).host },
    });
  const database = await startDatabase();
  shell(cwd, "npm run build");
  const site = await start(
    t,
    `${cwd}/node_modules/.bin/next`,
    ["start", "-H", "127.0.0.1", "-p", String(await freePort())],
    {
      cwd,
      env: { ...env, DAYFLY_URL: url },
      ready: /Local: +(\S+)[^]*Ready/,
    },
  );
  const open = await browse(t);
  async function openConsole(address) {
    const page = await open(address);
    await logIn(page, token);
    return page;
  }
  const [anna, ben] = [await open(`${site.url}/?name=anna`), await open(`${site.url}/?name=<i>ben`)];
  let backup;

  await t.test("a flag that is switched in the console changes the React page", async () => {
    for (const page of [anna, ben]) await shows(page, "li", "<i>ben|anna");
    const page = await openConsole(url);
    await page.fill("#flag-name", "party");
    await page.press("#flag-name", "Enter");
    await page.getByRole("switch").click();
    await shows(anna, "h1", "Who is at the party");
    assert.match(await (await fetch(site.url)).text(), /<h1>Who is at the party.*<li>anna/);
    backup = await download(page);
  });

  await t.test("the page outlasts an empty restart, and drops users who left", async () => {
    await database.kill();
    await shows(anna, "main [role=status]", "reconnecting");
    await ben.close();
    await startDatabase();
    await shows(anna, "main :is(h1, li, [role=status])", "Who is here|anna|live");
  });

  await t.test("the backup is restored into a Worker", async () => {
    const worker = copyExample("workers");
    shell(
      worker,
      `npm install --legacy-peer-deps ${packages}/dayfly-embedded-*.tgz && echo DAYFLY_TOKEN_KEYS=${key} > .dev.vars`,
    );
    const server = await develop(t, worker, { env });
    const page = await openConsole(`${server.url}/db`);
    await restore(page, backup);
    await shows(page, "#flags a", "party");
    await shows(page, "#members td:nth-child(3)", "workers");
    await shows(page, "#warnings", "");
    await page.fill("#flag-name", "sale");
    await page.press("#flag-name", "Enter");
    await page.getByRole("switch", { name: "sale" }).click();
    // The row shows the new value at once, before the write is acknowledged.
    await shows(page, "#flags li:has(a[href*=sale]) .status", "Saved.");
    assert.equal(await page.getByLabel("Rollout of sale").inputValue(), "100");
    assert.equal(await (await fetch(server.url)).text(), "Everything is half price\n");
    page.removeAllListeners("dialog");
    await checkBasicEdits(page);
  });

  await t.test("the console edits under a mounted handler", async (t) => {
    const { connect } = await import("../../hosts/node/src/index.js");
    const db = await connect({ data: ":memory:", tokenKeys: key });
    t.after(() => db.close());
    const origin = await serve(t, (request, response) => {
      // Express removes the path of a mounted handler in the same way.
      [request.originalUrl, request.url] = [request.url, request.url.replace(/^\/dayfly/, "")];
      db.handler(request, response);
    });
    await checkBasicEdits(await openConsole(`${origin}/dayfly/`));
    assert.equal(await db.pncounter("basic/count").get(), 5);
  });

  assert.deepEqual(open.faults, []);
});
