import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import axe from "axe-core";
import { Dayfly } from "../../clients/js/src/index.js";
import { eventually, makeToken, nodes, TOKEN_KEYS, up } from "../../clients/js/test/servers.js";
import { browse, ROOT, shows } from "./browser.js";

async function apply(page, type, key, operation, argument) {
  await page.fill("#key", key);
  await page.selectOption("#type", type);
  await page.selectOption("#operation", operation);
  if (argument) await page.fill("#argument", argument);
  await page.press("#key", "Enter");
  await page.waitForSelector("#done:text('Applied.'), #editor-error:not(:empty)");
}

test("the web console", async (t) => {
  const open = await browse(t);
  const server = await up(t);
  const db = new Dayfly(server.url);
  const page = await open(server.url);

  await t.test("shows members and traffic, and a cost only for functions", async () => {
    await shows(page, "#members td:first-child", "local-1|local-2|local-3");
    await shows(page, "#agreement", "3 of 3 awake members agree");
    await shows(page, "#traffic", /Requests(?!0\/)[\d.]+\/s(?!.*Lambda)/);
    const members = ["lambda", "layer", "native"].map((host) => ({ name: host, host, state: "awake" }));
    await page.route("**/v1/members", (route) => route.fulfill({ json: { members } }));
    await shows(page, "#traffic", /\$0\.72 for 2 awake/);
    await page.unrouteAll({ behavior: "wait" });
  });

  await t.test("marks members that differ", async () => {
    // Real replicas repair a difference too quickly to be seen.
    const members = [true, false, undefined].map((agrees, at) => ({ name: `m${at}`, state: "awake", agrees }));
    await page.route("**/v1/members", (route) => route.fulfill({ json: { members } }));
    await shows(page, "#members td:last-child", "agrees|differs|unknown");
    await shows(page, "#agreement", "1 of 3 awake members agree");
    await page.unrouteAll({ behavior: "wait" });
  });

  await t.test("changes every type, and keeps every digit", async () => {
    for (const [types, operation, argument, value = argument] of [
      ["gcounter", "increment", "18446744073709551615"],
      ["pncounter lexcounter", "decrement", "2", "-2"],
      ["bcounter", "increment", "3"],
      ["bcounter", "decrement", "2", "1"],
      ["gset orset rwset twopset", "add", "[1,1.0]"],
      ["orset rwset twopset", "remove", "[1.0]", "[1]"],
      ["lwwregister ivar maxregister minregister", "set", "0.12345678901234567890123"],
      ["mvregister", "set", "null", "[null]"],
      ["ewflag", "enable", "", "true"],
      ["dwflag", "disable", "", "false"],
      ["map", "update", '{"a":{"type":"gcounter","increment":1}}', '{"a":{"gcounter":1}}'],
      ["pair", "snd", '{"type":"gset","add":[1]}', '{"snd":{"gset":[1]}}'],
    ]) {
      for (const type of types.split(" ")) {
        await apply(page, type, "..", operation, argument);
        await shows(page, "#value", value);
      }
    }
    assert.equal(await db.count({ prefix: ".." }), 17);
  });

  await t.test("warns of a name that exists with another type, and links to it", async () => {
    await db.dwflag("flags/sale").enable();
    await db.gset("flags/sale-2").add([1]);
    await apply(page, "ewflag", "flags/sale", "disable");
    await shows(page, "#other-types", /^This name also exists as dwflag\. /);
    await db.ewflag("flags/sale").delete();
    await page.click("#other-types a");
    await shows(page, "#value", "true");
    await shows(page, "#other-types", "");
  });

  await t.test("explains bad input", async () => {
    await apply(page, "orset", "bad", "add", "anna");
    await shows(page, "#editor-error", /not valid JSON. Example/);
    await apply(page, "gcounter", "bad", "increment", "-1");
    await shows(page, "#editor-error", /operation 0/);
    await apply(page, "bcounter", "..", "decrement", "2");
    await shows(page, "#editor-error", /has 1, which is less than 2/);
  });

  await t.test("asks before it unlocks", async () => {
    const asked = [];
    page.once("dialog", (dialog) => (asked.push(dialog.message()), dialog.accept()));
    await apply(page, "bcounter", "..", "unlock");
    await shows(page, "#done", "Applied.");
    assert.match(asked.join(), /spent twice/);
  });

  await t.test("sets and shows an expiry", async () => {
    await page.fill("#expires", "3600");
    await apply(page, "gcounter", "brief", "increment", "1");
    await shows(page, "#live", /^expires .*watching/);
    await apply(page, "orset", "..", "expire");
    await shows(page, "#value", "[1]");
    await shows(page, "#live", /^expires .*watching/);
  });

  await t.test("paginates", async () => {
    await db.batch(Array.from({ length: 52 }, (_, at) => ({ type: "gcounter", key: `p${at + 10}`, increment: 1 })));
    await page.fill("#prefix", "p");
    await shows(page, "#keys bdi", /^p10.*p59$/);
    await page.click("#next");
    await shows(page, "#keys bdi", "p60|p61");
    await page.click("#previous");
    await shows(page, "#keys bdi", /^p10.*p59$/);
  });

  await t.test("works by keyboard, and keeps the focus when the list changes", async () => {
    const press = async (...keys) => {
      for (const key of keys) await page.keyboard.press(key);
    };
    await db.gcounter("k2").increment();
    await page.fill("#prefix", "k");
    await shows(page, "#keys bdi", "k2");
    await press("Tab", "Tab", "Tab");
    await db.gcounter("k2").increment();
    await db.gcounter("k1").increment();
    await shows(page, "#keys code", "1|2");
    await shows(page, "#keys bdi", "k1|k2");
    await press("Enter");
    await shows(page, "#value", "2");
    await press(...Array(6).fill("Tab"), "Control+a", "4", "Tab", "Enter");
    await shows(page, "#value", "6");
    await shows(page, "#done", "Applied.");
    page.once("dialog", (dialog) => dialog.accept());
    await press("Tab", "Enter");
    await shows(page, "#keys bdi", "k1");
    await shows(page, "#value", "This key does not exist.");
  });

  await t.test("lists values and sizes", async () => {
    await db.orset("size/large").add(Array.from({ length: 1200 }, (_, at) => at));
    await db.map("size/map").update({ a: { type: "gcounter", increment: 1 } });
    await db.lwwregister("size/null").set(null, { expiresIn: 3600 });
    await page.fill("#prefix", "size/");
    await shows(page, "#keys code", '(1,200 elements)|{"a":{"gcounter":1}}|null');
    await shows(page, "#keys .muted", /^orset\|[\d.]+ KiB\|map\|\d+ B\|lwwregister\|\d+ B$/);
    await shows(page, "#keys time", /^5\dm \d+s$/);
  });

  await t.test("links to each key, for other tabs and the back button", async () => {
    await db.lwwregister("link/a #?&=%+ü\n").set("first");
    await db.lwwregister("link/b").set("second");
    await page.fill("#prefix", "link/");
    await shows(page, "#keys code", '"first"|"second"');
    await page.click("#keys li:first-child a");
    await shows(page, "#value", '"first"');
    const tab = await open(page.url());
    await shows(tab, "#value", '"first"');
    await tab.goto(`${server.url}/#type=constructor&key=a`);
    await shows(tab, "#editor-error", /does not name a known type/);
    await tab.close();
    await page.click("#keys li:last-child a");
    await shows(page, "#value", '"second"');
    await page.goBack();
    await shows(page, "#value", '"first"');
  });

  await t.test("shows views and triggers as they change", async () => {
    await shows(page, "#views-note", "No views are defined.");
    const view = "<b>votes";
    await db.view(view).define({ from: { prefix: "vote/" }, steps: [{ sum: "/value" }] });
    const write = [{ type: "ewflag", key: "won", enable: true }];
    await db.trigger("<b>goal").define({ when: { view, until: 3 }, write });
    await shows(page, "#views li", /^<b>votes.*"prefix":"vote\/"/);
    await shows(page, "#triggers li > *", "<b>goal|waiting|When <b>votes reaches 3, write to won.");
    await page.click("#triggers a");
    await shows(page, "#view-value", "0");
    await db.gcounter("vote/a").increment(3);
    await shows(page, "#view-value", "3");
    await shows(page, "#triggers .muted", "done");

    const when = { type: "gcounter", key: "never", until: 1 };
    for (let at = 10; at < 60; at++) await db.trigger(`t${at}`).define({ when, write });
    await page.click("#more-triggers");
    await shows(page, "#triggers bdi", /^<b>goal\|t10.*t59$/);
  });

  await t.test("watches a key, and shows markup as text", async () => {
    const markup = `<b>bold</b>\n<img src=x>&amp;${"w".repeat(200)}`;
    await db.lwwregister(markup).set(1);
    await page.fill("#prefix", "<");
    await shows(page, "#keys bdi", markup);
    await page.click("#keys a");
    await shows(page, "#live", "watching");
    await db.lwwregister(markup).set(markup);
    await shows(page, "#value", JSON.stringify(markup));
    assert.equal(await page.locator("main :is(b, img)").count(), 0);
  });

  await t.test("shows a dense list, and a prefix tree that skips over large branches", async () => {
    await page.setViewportSize({ width: 1440, height: 900 });
    const keys = [...Array.from({ length: 1100 }, (_, at) => `t/big/${at}`), "t/é:<b>/a", "t/é:b"];
    await db.batch(keys.map((key) => ({ type: "ewflag", key, enable: true })));
    await page.fill("#prefix", "t/");
    await shows(page, "#tree ul ul button > *", "big/|1,000+|é:|2");
    const { y, height } = await page.locator("#keys").boundingBox();
    assert(height < 900 && (await page.locator("#keys li").nth(24).boundingBox()).y < y + height);
    await page.press("#tree [value='t/é:']", "Enter");
    await shows(page, "#tree [aria-current=true]:focus bdi", "é:");
    await page.click("#tree [value='t/é:<b>/']");
    await shows(page, "#keys bdi", "t/é:<b>/a");
  });

  const visit = (type, key) => page.goto(`${server.url}/#${new URLSearchParams({ type, key })}`);
  const cell = (name) => page.getByLabel(`Value of ${name}`, { exact: true });
  async function enter(input, text) {
    await input.fill(text);
    await input.press("Enter");
    await page.waitForSelector("#done:text('ed.'), #editor-error:not(:empty)");
  }

  await t.test("edits a set in place, keeps an element's TTL, and pages through a large set", async () => {
    await db.orset("team").add(["anna"], { expiresIn: 3600 });
    const [ttl] = await db.orset("team").ttls();
    await visit("orset", "team");
    await enter(cell('"anna"'), "ben");
    await shows(page, "#editor-error", /Put quotes/);
    await enter(cell('"anna"'), '"ben"');
    await enter(page.locator("#add-value"), "1.0");
    await shows(page, "#value", '["ben",1.0]');
    await shows(page, "#items time", /^5\dm \d+s$/);
    await eventually(async () => assert.deepEqual(await db.orset("team").ttls(), [{ ...ttl, element: "ben" }]));
    await db.orset("team").delete();
    await shows(page, "#value", "This key is empty or does not exist.");
    await visit("orset", "size/large");
    await page.click("#next-items");
    const { next } = await db.orset("size/large").page();
    await cell((await db.orset("size/large").page({ after: next })).value[0]).waitFor();
    assert.equal(await page.locator("#items tr").count(), 100);
  });

  await t.test("edits a map in place while others change it", async () => {
    const count = { type: "gcounter", increment: 1 };
    await db.map("edit").update({ n: count, "<b>": { type: "map", update: { on: { type: "ewflag", enable: true } } } });
    await visit("map", "edit");
    await enter(cell("n"), "0");
    await shows(page, "#editor-error", "A gcounter cannot decrease.");
    await cell("n").press("Escape");
    assert.equal(await cell("n").inputValue(), "1");
    await cell("n").fill("5");
    await db.map("edit").update({ a: count, n: count });
    await shows(page, "#items bdi", "<b> › on|a|n");
    await page.keyboard.press("Enter");
    await eventually(async () => assert.equal(await cell("n").inputValue(), "6"));
    await enter(cell("<b> › on"), "false");
    await page.fill("#add-field", "__proto__");
    await enter(page.locator("#add-value"), '"<img src=x>"');
    page.once("dialog", (dialog) => dialog.accept());
    await page.getByLabel("Remove a", { exact: true }).click();
    const expected = {
      "<b>": { map: { on: { ewflag: false } } },
      ["__proto__"]: { lwwregister: "<img src=x>" },
      n: { gcounter: 6 },
    };
    await eventually(async () => assert.deepEqual(await db.map("edit").get(), expected));
    assert.equal(await page.locator("main :is(b, img)").count(), 0);
    await page.fill("#prefix", "<");
    await shows(page, "#keys bdi", /^<b>bold/);
  });

  await t.test("fits a phone and passes axe's rules, light and dark", async () => {
    await page.setViewportSize({ width: 320, height: 640 });
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 320);
    await page.evaluate(axe.source);
    for (const colorScheme of ["light", "dark"]) {
      await page.emulateMedia({ colorScheme });
      const { violations } = await page.evaluate(() => self.axe.run({ preload: false }));
      assert.deepEqual(
        violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}`),
        [],
      );
    }
  });

  await t.test("reports that its server is unreachable", async () => {
    await server.kill();
    await shows(page, "#warnings", /out of date/);
    await page.close();
  });

  await t.test("of a node asks for a token, and does what the token permits", async (t) => {
    const [first] = await nodes(t, 2, "--token-keys", TOKEN_KEYS);
    const page = await open(first.url);
    const logIn = (token) => page.fill("#token", token).then(() => page.press("#token", "Enter"));
    await logIn("wrong");
    await shows(page, "#login-error", /token/);
    await logIn(makeToken("--may", "read,write", "--prefix", "mine"));
    await shows(page, "#warnings", /hidden: .*lacks the right admin/);
    await shows(page, "#triggers-note", /lacks the right admin/);
    await apply(page, "gcounter", "mine", "increment", "7");
    await shows(page, "#value", "7");
    await page.click("#forget");
    await logIn(makeToken("--may", "read,admin"));
    await shows(page, "#keys bdi", "mine");
    await shows(page, "#traffic", /Broker frames[\d.]+\/s[1-9]/);
    await shows(page, "#agreement", "2 of 2 awake members agree");
  });

  assert.deepEqual(open.faults, []);
});

test("the web console uses the same prices as the binary", () => {
  const prices = (path) =>
    readFileSync(`${ROOT}/${path}`, "utf8")
      .match(/(?<=const (X86_64_GB_S|USD_GB_S|\w*MILLION_REQUESTS)\b.*= )[\d._]+/g)
      .map((text) => Number(text.replaceAll("_", "")));
  assert.deepEqual(prices("crates/server/page/traffic.js"), prices("crates/cli/src/pricing/price.rs"));
});
