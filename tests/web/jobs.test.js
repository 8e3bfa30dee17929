// The everyday jobs of the web console: flags and backups.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { test } from "node:test";
import { gzipSync } from "node:zlib";
import axe from "axe-core";
import { Dayfly } from "../../clients/js/src/index.js";
import { LONG_TIMEOUTS } from "../../clients/js/test/partition.js";
import { eventually, up } from "../../clients/js/test/servers.js";
import { browse, download, restore, shows } from "./browser.js";
import { nextDialog, cell, enter, openKey, press } from "./console.js";

test("the console's flags", async (t) => {
  const [{ url }, open] = [await up(t, "--replicas", "1"), await browse(t)];
  const [db, page] = [new Dayfly(url, LONG_TIMEOUTS), await open(url)];
  const becomes = (handle, value) => eventually(async () => assert.deepEqual(await handle.get(), value));
  const toggle = (name) => page.getByRole("switch", { name: `Switch ${name}` });
  const rollout = (name) => page.getByLabel(`Rollout of ${name}, in percent`);
  const setRollout = (name, text) =>
    rollout(name)
      .fill(text)
      .then(() => rollout(name).press("Enter"));
  const hasRollout = (name, text) => eventually(async () => assert.equal(await rollout(name).inputValue(), text));
  const add = (name) => page.fill("#flag-name", name).then(() => page.press("#flag-name", "Enter"));

  await t.test("are added, switched and rolled out", async () => {
    const flag = db.lwwregister("flags/<b>sale");
    await add("<b>sale");
    await shows(page, "#flags a", "<b>sale");
    await toggle("<b>sale").click();
    await becomes(flag, true);
    await hasRollout("<b>sale", "100");
    await add("<b>sale");
    await shows(page, ".add-flag .status", /already exists/);
    await setRollout("<b>sale", "12.5");
    await becomes(flag, { value: false, rollout: [{ percent: 12.5, value: true }] });
    await setRollout("<b>sale", "101");
    await shows(page, "#flags .status", "Enter a number from 0 to 100.");
    await toggle("<b>sale").click();
    await becomes(flag, false);
  });

  await t.test("keep their overrides and their TTL, and follow other writers", async () => {
    const [flag, overrides] = [db.lwwregister("flags/beta"), { anna: true }];
    await flag.set({ value: false, overrides, rollout: [{ percent: 5, value: true }] }, { expiresIn: 600 });
    await hasRollout("beta", "5");
    await shows(page, "#flags code", "1 override");
    await toggle("beta").click();
    await becomes(flag, { value: false, overrides });
    assert.ok((await flag.read()).expiresAt);
    await flag.delete();
    await shows(page, "#flags a", "<b>sale");
  });

  await t.test("offer only the controls that fit the key that a provider reads", async () => {
    await db.ewflag("flags/simple").enable();
    await db.ewflag("flags/theme").enable();
    await db.lwwregister("flags/theme").set("dark");
    await shows(page, "#flags code", '"dark"');
    assert.deepEqual([await toggle("theme").isVisible(), await rollout("simple").isVisible()], [false, false]);
    await toggle("simple").click();
    await becomes(db.ewflag("flags/simple"), false);
  });

  await t.test("show why a flag is invalid, and offer no switch for it", async () => {
    await db.lwwregister("flags/broken").set({ value: false, rollout: [{ percent: 150, value: true }] });
    await shows(page, "#flags .invalid", "invalid: percent must be a number from 0 to 100, not 150");
    assert.equal(await toggle("broken").isVisible(), false);
  });

  await t.test("can all be reached, by pages or a filter", async () => {
    await db.batch(
      Array.from({ length: 250 }, (_, at) => ({ type: "ewflag", key: `flags/x${100 + at}`, enable: true })),
    );
    await page.fill("#flag-filter", "x");
    await shows(page, "#flag-list .position", "Flags 1–50");
    await press(page.locator("#flag-list"), "Next");
    await shows(page, "#flags a", /^x150.*x199$/);
    await page.fill("#flag-filter", "X349");
    await toggle("x349").click();
    await becomes(db.ewflag("flags/x349"), false);
  });

  await t.test("fit a phone and pass axe's rules", async () => {
    await page.setViewportSize({ width: 320, height: 640 });
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 320);
    await page.evaluate(axe.source);
    const { violations } = await page.evaluate(() => self.axe.run("#jobs", { preload: false }));
    assert.deepEqual(
      violations.map(({ id }) => id),
      [],
    );
  });

  assert.deepEqual(open.faults, []);
});

test("the console's backups", async (t) => {
  const open = await browse(t);
  const [source, target] = [await up(t, "--replicas", "1"), await up(t, "--replicas", "1", "--store-mib", "1")];
  const [from, to] = [source, target].map(({ url }) => new Dayfly(url, LONG_TIMEOUTS));
  const trigger = {
    when: { type: "gcounter", key: "n", until: 1 },
    write: [{ type: "gcounter", key: "fired", increment: 1 }],
  };
  for (const db of [from, to]) await db.trigger("t").define(trigger);
  await from.gcounter("n").increment(2n ** 63n + 1n);
  await from.gcounter("fired").until(1);
  for (let first = 0; first < 3000; first += 500) {
    const elements = Array.from({ length: 500 }, (_, offset) => first + offset);
    await from.orset("é\u2028").add(elements, { expiresIn: 600, minimal: true });
  }
  const text = await readFile(await download(await open(source.url)), "utf8");
  const page = await open(target.url);
  const restoreFrom = (content) => restore(page, { name: "b", mimeType: "text/plain", buffer: Buffer.from(content) });

  await t.test("restore nothing from a wrong, cut or oversized file", async () => {
    const lines = text.trimEnd().split("\n");
    const large = (_, key) => JSON.stringify({ type: "lwwregister", key: `k${key}`, value: "x".repeat(10_000) });
    for (const [content, cause] of [
      ["", /file is empty/],
      ['[{"key":"a","value":"b"}]', /Line 1: the file is not a Dayfly export/],
      [gzipSync(text), /compressed/],
      [`${lines[0]}\n\n${lines[1].slice(0, 20)}`, /Line 3: the line is cut off/],
      [lines.slice(0, -1).join("\n"), /last line.*is missing/],
      [lines.slice(0, -1).join("\n") + `\n${text}`, RegExp(`Line ${lines.length}: the export before.*incomplete\\.$`)],
      [
        lines.toSpliced(-1, 0, '{"type":"gcounter","key":"x","value":"a"}').join("\n"),
        RegExp(`^Nothing was restored. Line ${lines.length}: the value of a gcounter`),
      ],
      [`${lines[0]}\n"${"x".repeat(3 << 20)}"`, /Line 2 is too long/],
      [lines.toSpliced(1, 0, ...Array.from({ length: 300 }, large)).join("\n"), /^Nothing was restored.*store/],
    ]) {
      await restoreFrom(content);
      await shows(page, "#backup .status", cause);
    }
    assert.equal(await to.count(), 0);
  });

  await t.test("restore every digit and TTL, and fire no trigger twice", async () => {
    await restoreFrom(`\ufeff${text.replaceAll("\n", "\r\n")}`);
    await shows(page, "#backup .status", /^Restored 3,003 items/);
    // The target's trigger has the same definition, and so keeps its id.
    const withoutId = (line) => line.replace(/"id":"\w+"/, "");
    const restored = [];
    for await (const line of to.export()) restored.push(withoutId(line));
    assert.deepEqual(restored, text.trimEnd().split("\n").map(withoutId));
  });

  await t.test("make each key equal to the backup, and keep other keys", async () => {
    await to.orset("team").add(["anna"]);
    await to.twopset("final").add([1]);
    await openKey(page, "orset", "team");
    const backup = await download(page);
    await enter(cell(page, '"anna"'), '"mallory"');
    await shows(page, "#value", '["mallory"]');
    await to.twopset("final").remove([1]);
    await to.gcounter("later").increment();
    page.removeAllListeners("dialog");
    const [question] = await Promise.all([nextDialog(page, true), page.setInputFiles("#backup input", backup)]);
    assert.match(question, /Each key in the file will equal the backup/);
    await shows(page, "#backup .status", /^Restored/);
    await shows(page, "#value", '["anna"]');
    assert.deepEqual([await to.twopset("final").get(), await to.gcounter("later").get()], [[1], 1]);
  });

  assert.deepEqual(open.faults, []);
});
