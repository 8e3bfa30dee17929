import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import axe from "axe-core";
import { Dayfly } from "../../clients/js/src/index.js";
import { eventually, up } from "../../clients/js/test/servers.js";
import { browse, ROOT, shows } from "./browser.js";
import { addItem, nextDialog, cell, enter, openKey, press, setRegister } from "./console.js";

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
    const count = (verb, amount) => () =>
      page
        .getByLabel("Amount")
        .fill(amount)
        .then(() => press(page, verb));
    const remove = (name) => () => Promise.all([nextDialog(page, true), press(page, `Remove ${name}`)]);
    const exact = "0.12345678901234567890123";
    for (const [types, change, value] of [
      ["gcounter", count("Increase", "18446744073709551615"), "18446744073709551615"],
      ["pncounter lexcounter", count("Decrease", "2"), "-2"],
      ["bcounter", count("Increase", "3"), "3"],
      ["bcounter", count("Decrease", "2"), "1"],
      ["gset orset rwset twopset", () => addItem(page, { json: "1" }), "[1]"],
      ["gset orset rwset twopset", () => addItem(page, { json: "1.0" }), "[1,1.0]"],
      ["orset rwset twopset", remove("1.0"), "[1]"],
      ["lwwregister ivar maxregister minregister", () => setRegister(page, exact), exact],
      ["mvregister", () => setRegister(page, "null"), "[null]"],
      ["ewflag", () => press(page, "Enable"), "true"],
      ["dwflag", () => press(page, "Disable"), "false"],
      ["map", () => addItem(page, { field: "a", type: "gcounter", json: "1" }), '{"a":{"gcounter":1}}'],
      ["pair", () => addItem(page, { type: "gset", json: "1", ttl: "600" }), '{"fst":{"gset":[1]}}'],
    ]) {
      for (const type of types.split(" ")) {
        await openKey(page, type, "..");
        await change();
        await shows(page, "#value", value);
      }
    }
    await eventually(async () => assert.equal(await db.count({ prefix: ".." }), 17));
  });

  await t.test("warns of a name that exists with another type, and links to it", async () => {
    await db.dwflag("flags/sale").enable();
    await db.gset("flags/sale-2").add([1]);
    await shows(page, "#flags a", "sale");
    await openKey(page, "ewflag", "flags/sale");
    await shows(page, "#other-types", /^This name also exists as dwflag\. /);
    await page.click("#other-types a");
    await shows(page, "#value", "true");
    await shows(page, "#other-types", "");
  });

  await t.test("explains bad input", async () => {
    await openKey(page, "orset", "bad");
    await addItem(page, { json: "anna" });
    await shows(page, ".add .status", /not valid JSON. Put quotes/);
    await openKey(page, "bcounter", "..");
    await enter(page.getByLabel("Amount"), "-1");
    await shows(page, ".counter .status", "Enter a whole number above 0.");
    await page.getByLabel("Amount").fill("2");
    await press(page, "Decrease");
    await shows(page, ".counter .status", /^Not saved. .*has 1, which is less than 2/);
  });

  await t.test("offers to unlock a locked amount, and asks first", async () => {
    // An amount is locked only if a replica dies in the middle of a decrement.
    await page.route("**/v1/data/bcounter/locked", (route) => route.fulfill({ json: { value: 0, locked: 1 } }));
    await openKey(page, "bcounter", "locked");
    const [question] = await Promise.all([nextDialog(page, true), press(page, "Unlock")]);
    assert.match(question, /spent twice/);
    await shows(page, ".counter .status", "Saved.");
    await page.unrouteAll({ behavior: "wait" });
  });

  await t.test("paginates", async () => {
    await db.batch(Array.from({ length: 52 }, (_, at) => ({ type: "gcounter", key: `p${at + 10}`, increment: 1 })));
    await page.fill("#prefix", "p");
    await shows(page, "#keys bdi", /^p10.*p59$/);
    await shows(page, "#key-list .position", "Keys 1–50");
    await press(page, "Next");
    await shows(page, "#keys bdi", "p60|p61");
    await shows(page, "#key-list .position", "Keys 51–52 of 52");
    await press(page, "Previous");
    await shows(page, "#keys bdi", /^p10.*p59$/);
  });

  await t.test("works by keyboard, and keeps the focus when the list changes", async () => {
    const type = async (...keys) => {
      for (const key of keys) await page.keyboard.press(key);
    };
    await db.gcounter("k2").increment();
    await page.fill("#prefix", "k");
    await shows(page, "#keys bdi", "k2");
    await type("Tab", "Tab", "Tab");
    await db.gcounter("k2").increment();
    await db.gcounter("k1").increment();
    await shows(page, "#keys code", "1|2");
    await shows(page, "#keys bdi", "k1|k2");
    await type("Enter");
    await shows(page, "#value", "2");
    await type(...Array(4).fill("Tab"), "4", "Enter");
    await shows(page, "#value", "6");
    await shows(page, ".counter .status", "Saved.");
    page.once("dialog", (dialog) => dialog.accept());
    await type(...Array(4).fill("Tab"), "Enter");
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
    await shows(tab, "#editor-note", /does not name a type/);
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
    await shows(page, "#value", "1");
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

  await t.test("edits a set in place, keeps an element's TTL, and pages through a large set", async () => {
    await db.orset("team").add(["anna"], { expiresIn: 3600 });
    const [ttl] = await db.orset("team").ttls();
    await visit("orset", "team");
    await enter(cell(page, '"anna"'), "ben");
    await shows(page, "#items .status", /Put quotes/);
    await enter(cell(page, '"anna"'), '"ben"');
    await shows(page, "#items .status", "Saved.");
    await addItem(page, { json: "1.0" });
    await shows(page, "#value", '["ben",1.0]');
    await shows(page, "#items time", /^5\dm \d+s$/);
    await eventually(async () => assert.deepEqual(await db.orset("team").ttls(), [{ ...ttl, element: "ben" }]));
    await db.orset("team").delete();
    await shows(page, "#value", "This key is empty or does not exist.");
    await visit("orset", "size/large");
    await press(page.locator("#collection"), "Next");
    const { next } = await db.orset("size/large").page();
    await cell(page, (await db.orset("size/large").page({ after: next })).value[0]).waitFor();
    assert.equal(await page.locator("#items li").count(), 100);
  });

  await t.test("edits a map in place while others change it", async () => {
    const count = { type: "gcounter", increment: 1 };
    await db.map("edit").update({ n: count, "<b>": { type: "map", update: { on: { type: "ewflag", enable: true } } } });
    await visit("map", "edit");
    await enter(cell(page, "n"), "0");
    await shows(page, "#items .status", "Not saved. A gcounter cannot decrease.");
    await cell(page, "n").press("Escape");
    assert.equal(await cell(page, "n").inputValue(), "1");
    await cell(page, "n").fill("5");
    await db.map("edit").update({ a: count, n: count });
    await shows(page, "#items bdi", "<b> › on|a|n");
    await page.keyboard.press("Enter");
    await eventually(async () => assert.equal(await cell(page, "n").inputValue(), "6"));
    await enter(cell(page, "<b> › on"), "false");
    await addItem(page, { field: "__proto__", json: '"<img src=x>"' });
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
    await page.locator("#tree [value='t/é:']").waitFor({ state: "detached" });
  });

  await t.test("fits a phone and passes axe's rules, light and dark", async () => {
    await page.setViewportSize({ width: 320, height: 640 });
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 320);
    // Polling replaces elements at any time, so all are measured in one step.
    const tooWide = await page
      .locator("main :is(input, button, #keys code):visible")
      .evaluateAll((parts) => parts.filter((it) => it.getBoundingClientRect().right > 320).map((it) => it.outerHTML));
    assert.deepEqual(tooWide, []);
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
    await shows(page, "#connection", /out of date/);
    await page.close();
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
