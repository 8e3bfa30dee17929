// Generates docs/guides/console.png.

import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Dayfly } from "../../clients/js/src/index.js";
import { up } from "../../clients/js/test/servers.js";
import { browse, ROOT, shows } from "./browser.js";

test("screenshot", async (t) => {
  const { url } = await up(t, "--cluster", "shop", "--regions", "eu,us");
  const db = new Dayfly(url, { idempotency: false });
  const count = (increment) => ({ type: "pncounter", increment });
  await db.map("cart/anna").update({ apples: count(3), pears: count(2), plums: count(12) });
  await db.map("cart/ben").update({ figs: count(1) });
  await db
    .map("cart/anna")
    .update({ coupon: { type: "lwwregister", set: "SPRING", expiresIn: 900 }, gift: { type: "ewflag", enable: true } });
  for (const [at, name] of ["anna", "ben", "cleo", "dara", "emil", "finn", "gita", "hugo"].entries()) {
    await db.pncounter(`limits/api/${name}`).increment(3 + 7 * at, { expiresIn: 90 + 11 * at });
    await db.lwwregister(`session/${name}`).set({ theme: "dark" }, { expiresIn: 1800 * (at + 1) });
    await db.maxregister(`score/${name}`).set(310 * at);
  }
  await db.lwwregister("flags/new-checkout").set(true);
  await db.lwwregister("flags/dark-mode").set({ value: false, rollout: [{ percent: 25, value: true }] });
  await db.orset("online").add(["anna", "ben"]);
  await db.maxregister("score/anna").set(4200);
  await db.view("best-score").define({ from: { prefix: "score/" }, steps: [{ max: "/value" }] });
  const write = [{ type: "lwwregister", key: "flags/celebrate", set: true }];
  await db.trigger("milestone").define({ when: { type: "gcounter", key: "visits", until: 1000 }, write });
  const page = await (await browse(t))(url, { viewport: { width: 1440, height: 900 } });
  await page.click("#views a");
  await page.click("#keys a");
  for (let step = 0; step < 200; step++) {
    await db.gcounter("visits").increment();
    await sleep(30 + 20 * Math.sin(step / 40));
  }
  await shows(page, "#value", /apples/);
  await page.evaluate(() => scrollTo(0, 0));
  await page.screenshot({ path: `${ROOT}/docs/guides/console.png` });
});
