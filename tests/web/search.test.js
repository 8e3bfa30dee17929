// The console's search, and its editing of registers and TTLs.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Dayfly } from "../../clients/js/src/index.js";
import { eventually, up } from "../../clients/js/test/servers.js";
import { browse, shows } from "./browser.js";
import { press, setRegister, setTtl } from "./console.js";

test("finding and editing keys", async (t) => {
  const [open, { url }] = await Promise.all([browse(t), up(t, "--replicas", "1")]);
  const db = new Dayfly(url);
  for (const from of [0, 500, 1000]) {
    const visit = (_, n) => ({ type: "gcounter", key: `user/${from + n}/visits`, increment: 1 });
    await db.batch(Array.from({ length: 500 }, visit));
  }
  await db.lwwregister("user/999/Cart").set({ pears: 1 }, { expiresIn: 3600 });
  await db.dwflag("zz/checkout").disable();
  const page = await open(url);

  await t.test("searches by substring, glob and type, page by page", async () => {
    for (const [pattern, type, expected] of [
      ["cart", "", "user/999/Cart"],
      ["user/?99/c*", "", "user/999/Cart"],
      ["*a*a*a*a*a*a*a*a*b", "", ""],
      ["", "dwflag", "zz/checkout"],
      ["/999/", "gcounter", "user/999/visits"],
    ]) {
      await page.fill("#search", pattern);
      await page.selectOption("#key-type", type);
      await shows(page, "#keys a", expected);
    }
    await page.fill("#search", "9/visits");
    const seen = new Set();
    for (const count of [50, 100, 150]) {
      await eventually(async () => {
        const names = await page.locator("#keys a").allTextContents();
        if (names.length === 50) names.forEach((name) => seen.add(name));
        assert.equal(seen.size, count);
      });
      if (count < 150) await press(page, "Next");
    }
    await shows(page, "#key-list .position", "Keys 101–150 of 150");
  });

  await t.test("shows that a search is running", async () => {
    let release;
    const released = new Promise((resolve) => (release = resolve));
    await page.route("**/v1/keys?*", (route) => released.then(() => route.continue()));
    await page.fill("#search", "nothing");
    await shows(page, "#keys-note", "Searching…");
    release();
    await shows(page, "#keys-note", "No key matches.");
    await page.unrouteAll({ behavior: "wait" });
  });

  await t.test("edits a register in place, and saves only valid JSON", async () => {
    await page.goto(`${url}/#type=lwwregister&key=user/999/Cart`);
    await press(page, "Edit value");
    assert.equal(await page.inputValue("textarea"), '{"pears":1}');
    await setRegister(page, '{"pears":2');
    await shows(page, ".register .status", /not valid JSON/);
    await setRegister(page, '{"pears":2.0}');
    await shows(page, "#value", '{"pears":2.0}');
    assert((await db.lwwregister("user/999/Cart").read()).expiresAt);
  });

  await t.test("changes no value when only a TTL is set", async () => {
    for (const [type, key, value] of [
      ["dwflag", "zz/checkout", false],
      ["gcounter", "user/0/visits", 1],
    ]) {
      await page.goto(`${url}/#type=${type}&key=${key}`);
      await shows(page, "#value", `${value}`);
      await setTtl(page, "3600");
      await shows(page, "#expiry", /^Expires in/);
      assert.equal(await db[type](key).get(), value);
    }
  });
  assert.deepEqual(open.faults, []);
});
