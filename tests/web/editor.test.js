// The console's editor changes only what the user meant.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Dayfly } from "../../clients/js/src/index.js";
import { LONG_TIMEOUTS } from "../../clients/js/test/partition.js";
import { eventually } from "../../clients/js/test/servers.js";
import { browse, shows } from "./browser.js";
import {
  addItem,
  nextDialog,
  cell,
  checkBasicEdits,
  enter,
  hasText,
  openKey,
  press,
  responseLoss,
  restartable,
  setRegister,
  setTtl,
  settled,
} from "./console.js";

const counter = (increment) => ({ type: "pncounter", increment });

test("the console's editor", async (t) => {
  const [open, server] = await Promise.all([browse(t), restartable(t)]);
  const db = new Dayfly(server.url, { ...LONG_TIMEOUTS, fresh: true });
  const page = await open(server.url, { viewport: { width: 1280, height: 720 } });
  const loss = await responseLoss(page);

  await t.test("makes the basic edits, and a TTL changes no value", () => checkBasicEdits(page));

  await t.test("carries no input over to another key", async () => {
    await db.lwwregister("other").set("own");
    await openKey(page, "lwwregister", "greeting");
    await setRegister(page, '"hello"');
    await shows(page, "#value", '"hello"');
    await press(page, "Edit value");
    await page.click("#keys a[title=other]");
    await shows(page, "#value", '"own"');
    await setTtl(page, "600");
    await shows(page, ".ttl .status", "Saved.");
    assert.deepEqual([await db.lwwregister("other").get(), await db.lwwregister("greeting").get()], ["own", "hello"]);
  });

  await t.test("opens a key on Enter, with the type that it has", async () => {
    await db.ewflag("off").disable();
    await enter(page.locator("#key"), "off");
    await shows(page, "#value", "false");
    await page.press("#key", "Enter");
    await hasText(page.locator("#type"), "ewflag");
    await settled(page);
    assert.equal(await db.ewflag("off").get(), false);
  });

  await t.test("applies the changes of a restart in their order", async () => {
    await db.lwwregister("flags/sale").set(false);
    await openKey(page, "lwwregister", "greeting");
    await shows(page, "#flags a", "sale");
    await server.kill();
    await setRegister(page, '{"b":1,"a":"first"}');
    await setRegister(page, '"second"');
    for (const isOn of [true, false]) await page.getByRole("switch").setChecked(isOn);
    await shows(page, "#connection", /^No connection/);
    await shows(page, "main [data-state=pending]", /^Saving….*\|Saving…/);
    await server.start();
    await settled(page);
    await shows(page, "main .status", "Saved.|Saved.");
    assert.deepEqual(
      [await db.lwwregister("greeting").get(), await db.lwwregister("flags/sale").get()],
      ["second", false],
    );
    await shows(page, "#connection", "Connected");
    await shows(page, ".error", "");
  });

  await t.test("applies a change once although its response is lost", async () => {
    await db.map("stock").update({ pears: counter(115) });
    await openKey(page, "map", "stock");
    loss.isOn = true;
    await enter(cell(page, "pears"), "120");
    await eventually(() => assert.ok(loss.count > 1));
    await cell(page, "pears").press("Enter");
    loss.isOn = false;
    await shows(page, "#items .status", "Saved.");
    await cell(page, "pears").press("Enter");
    await settled(page);
    assert.deepEqual(await db.map("stock").get(), { pears: { pncounter: 120 } });
  });

  await t.test("says if an outcome is unknown, and does not double the change afterwards", async () => {
    const patient = await open("about:blank");
    await patient.clock.install();
    const lost = await responseLoss(patient);
    await patient.goto(`${server.url}/#type=map&key=stock`);
    lost.isOn = true;
    await enter(cell(patient, "pears"), "130");
    await eventually(() => assert.ok(lost.count > 0));
    await patient.clock.fastForward(61_000);
    await shows(patient, "#items .status", /^This may or may not have been saved/);
    lost.isOn = false;
    await cell(patient, "pears").press("Enter");
    await shows(patient, "#items .status", "Saved.");
    assert.deepEqual(await db.map("stock").get(), { pears: { pncounter: 130 } });
    await patient.close();
  });

  await t.test("reports a change whose key is no longer open", async () => {
    await openKey(page, "bcounter", "seats");
    await page.getByLabel("Amount").fill("2");
    await server.kill();
    await press(page, "Decrease");
    await page.fill("#key", "elsewhere");
    await shows(page, "#changes li", /seats: decrease by 2Saving…/);
    await server.start();
    await shows(page, "#changes li", /seats: decrease by 2.*has 0, which is less than 2/);
    await press(page.locator("#changes li", { hasText: "seats" }), "Dismiss");
  });

  await t.test("gives a new item its TTL, and changes an item's TTL", async () => {
    await openKey(page, "orset", "online");
    await addItem(page, { json: '"anna"', ttl: "600" });
    await shows(page, "#items time", /^(9m|10m)/);
    await addItem(page, { json: '"ben"', ttl: "1" });
    await shows(page, ".add .status", "Saved.");
    await eventually(async () => assert.deepEqual(await db.orset("online").get(), ["anna"]));
    await page.getByTitle('TTL of "anna"').click();
    await press(page.locator("#items"), "Remove TTL");
    await shows(page, "#items time", "");
    assert.deepEqual(await db.orset("online").ttls(), []);
  });

  await t.test("overwrites another writer's change only after a notice", async () => {
    await openKey(page, "lwwregister", "greeting");
    await press(page, "Edit value");
    await db.lwwregister("greeting").set("theirs");
    await setRegister(page, '"mine"');
    await shows(page, ".register .status", /someone else has changed this to "theirs"/);
    assert.equal(await db.lwwregister("greeting").get(), "theirs");
    await press(page, "Save");
    await shows(page, "#value", '"mine"');

    await db.map("profile").update({ name: { type: "lwwregister", set: "a" } });
    await openKey(page, "map", "profile");
    await cell(page, "name").fill('"b"');
    await db.map("profile").remove(["name"]);
    await cell(page, "name").press("Enter");
    await shows(page, "#items .status", /someone else has deleted this/);
    assert.deepEqual(await db.map("profile").get(), {});
  });

  await t.test("keeps a row that is being edited when it leaves the page", async () => {
    await db.orset("hundred").add(Array.from({ length: 100 }, (_, at) => 100 + at));
    await openKey(page, "orset", "hundred");
    await cell(page, "199").fill("50");
    await db.orset("hundred").add(["earlier"]);
    await shows(page, "#collection .position", "Items 1–100");
    await page.keyboard.type("0\n");
    await shows(page, "#changes li", /set 199 to 500Saved/);
    assert.deepEqual(await db.orset("hundred").hasEach([199, 500]), [false, true]);
  });

  await t.test("says why a change had no effect, beside its control and within view", async () => {
    async function isExplained(selector, reason) {
      await shows(page, selector, reason);
      const { y, height } = await page.locator(selector).boundingBox();
      assert.ok(y >= 0 && y + height <= 721, `the message is at ${y}`);
    }
    await db.maxregister("best").set(10);
    await openKey(page, "maxregister", "best");
    await setRegister(page, "9");
    await isExplained(".register .status", "No change: a maxregister keeps its largest value.");
    await openKey(page, "gcounter", "missing");
    await setTtl(page, "60");
    await isExplained(".ttl .status", "No change: the key does not exist.");
    await db.twopset("final").remove([1]);
    await openKey(page, "twopset", "final");
    await addItem(page, { json: "1" });
    await isExplained(".add .status", /^No change: a twopset/);
  });

  await t.test("asks before it adds a field whose name exists", async () => {
    await openKey(page, "map", "stock");
    const field = { field: "pears", type: "pncounter", json: "3" };
    const [question] = await Promise.all([nextDialog(page, false), addItem(page, field)]);
    assert.match(question, /already has the value 130. Replace it/);
    await shows(page, ".add .status", "No change: the field already exists.");
    await hasText(page.getByLabel("New value"), "3");
    await Promise.all([nextDialog(page, true), press(page, "Add")]);
    await shows(page, "#value", '{"pears":{"pncounter":3}}');
    const [other] = await Promise.all([nextDialog(page, false), addItem(page, { ...field, type: "lwwregister" })]);
    assert.match(other, /another type/);
  });

  await t.test("cancels any edit on Escape", async () => {
    const inputs = [cell(page, "pears"), page.getByLabel("New value"), page.getByLabel("TTL of the key")];
    for (const input of [...inputs, page.getByLabel("Rollout of sale")]) {
      await input.press("Escape");
      const before = await input.inputValue();
      await enter(input, "nonsense");
      await shows(page, "main [data-state=failed]", /./);
      await input.press("Escape");
      await hasText(input, before);
      await shows(page, "main [data-state=failed]", "");
    }
    await openKey(page, "lwwregister", "greeting");
    await setRegister(page, "{");
    await page.keyboard.press("Escape");
    await shows(page, ".register :is(button, .status)", "Edit value");
  });

  assert.deepEqual(open.faults, []);
});
