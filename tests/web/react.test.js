import assert from "node:assert/strict";
import { test } from "node:test";
import { buildSync } from "esbuild";
import { Dayfly } from "../../clients/js/src/index.js";
import { makeKey, makeToken } from "../../clients/js/src/tokens.js";
import { LONG_TIMEOUTS } from "../../clients/js/test/partition.js";
import { eventually, freePort, serve, up } from "../../clients/js/test/servers.js";
import { browse, ROOT, shows } from "./browser.js";

const [script] = buildSync({
  entryPoints: [`${ROOT}/tests/web/react-page.jsx`],
  nodePaths: [`${ROOT}/tests/web/node_modules`],
  bundle: true,
  jsx: "automatic",
  write: false,
}).outputFiles;

/** A headless browser never hides a tab, so this pretends to. */
function setHidden(page, isHidden) {
  return page.evaluate((value) => {
    Object.defineProperty(document, "hidden", { value, configurable: true });
    document.dispatchEvent(new Event("visibilitychange"));
  }, isHidden);
}

test("useWatch", async (t) => {
  const open = await browse(t);
  const site = await serve(t, (request, response) =>
    response.end(
      request.url === "/page.js" ? script.text : '<!doctype html><main></main><script src="/page.js"></script>',
    ),
  );

  await t.test("outlasts a late start, an outage and an empty restart, in a tab that has written", async (t) => {
    const address = `127.0.0.1:${await freePort()}`;
    const start = () => up(t, "--replicas", "1", "--listen", address);
    const page = await open(`${site}/?url=http://${address}`);
    await shows(page, "p", "n -1 reconnecting unreachable");
    let server = await start();
    await shows(page, "p", "n 0 live");
    // The value is the same after this outage.
    await server.kill();
    await shows(page, "p", "n 0 reconnecting unreachable");
    server = await start();
    await shows(page, "p", "n 0 live");
    await page.evaluate(() => db.gcounter("n").increment(5));
    await shows(page, "p", "n 5 live");
    await server.kill();
    server = await start();
    await shows(page, "p", "n 0 live");
    await new Dayfly(server.url, LONG_TIMEOUTS).gcounter("n").increment(2);
    await shows(page, "p", "n 2 live");
  });

  await t.test("follows a change of its key, and ends with its component", async (t) => {
    const { url } = await up(t, "--replicas", "1");
    await new Dayfly(url, LONG_TIMEOUTS).gcounter("other").increment(7);
    const [page, pending] = [await open("about:blank"), new Set()];
    page.on("request", (request) => request.url().startsWith(url) && pending.add(request));
    for (const end of ["requestfinished", "requestfailed"]) page.on(end, (request) => pending.delete(request));
    await page.goto(`${site}/?url=${url}`);
    await shows(page, "p", "n 0 live");
    await page.evaluate(() => setKey("other"));
    await shows(page, "p", "other 7 live");
    await eventually(() => assert.equal(pending.size, 1));
    await page.evaluate(() => root.unmount());
    await eventually(() => assert.equal(pending.size, 0));
  });

  await t.test("follows a ranking, a size and a listing", async (t) => {
    const { url } = await up(t, "--replicas", "1");
    const scores = new Dayfly(url, LONG_TIMEOUTS).map("scores");
    await scores.update({ anna: { type: "gcounter", increment: 1 } });
    const page = await open(`${site}/?url=${url}&scores`);
    await shows(page, "p", "anna of 1 in 1 key");
    await scores.update({ ben: { type: "gcounter", increment: 2 } });
    await shows(page, "p", "ben of 2 in 1 key");
  });

  await t.test("leaves the browser's six connections to the visible tabs", async (t) => {
    const { url } = await up(t, "--replicas", "1");
    const tabs = [];
    const context = await (await open("about:blank")).context().browser().newContext();
    while (tabs.length < 8) {
      const tab = await context.newPage();
      await tab.goto(`${site}/?url=${url}`);
      await shows(tab, "p", "n 0 live");
      await setHidden(tab, true);
      tabs.push(tab);
    }
    await tabs[7].evaluate(() => db.gcounter("n").increment());
    await shows(tabs[0], "p", "n 0 paused");
    await setHidden(tabs[0], false);
    await shows(tabs[0], "p", "n 1 live");
    await context.close();
  });

  await t.test("reports a rejected token, and recovers with a new one", async (t) => {
    const key = makeKey();
    const { url } = await up(t, "--replicas", "1", "--token-keys", key);
    const page = await open(`${site}/?url=${url}&token=${await makeToken(key, { may: ["read"] })}`);
    await shows(page, "p", "n -1 reconnecting forbidden");
    await page.evaluate((token) => (window.token = token), await makeToken(key, { may: ["watch"] }));
    await shows(page, "p", "n 0 live");
  });

  assert.deepEqual(open.faults, []);
});
