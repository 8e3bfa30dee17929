// Makes random edits in the console through restarts and lost responses. The database must end up
// with exactly the changes that the page reported as saved. DAYFLY_FIRST_SEED selects the edits.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Dayfly } from "../../clients/js/src/index.js";
import { LONG_TIMEOUTS } from "../../clients/js/test/partition.js";
import { generator } from "../../clients/js/test/programs.js";
import { browse } from "./browser.js";
import { addItem, cell, enter, openKey, press, responseLoss, restartable, setRegister, settled } from "./console.js";

const SEED = Number(process.env.DAYFLY_FIRST_SEED ?? 1);
const ROUNDS = 18;

/**
 * Each key with its first value, and an edit that gets a unique number. An edit submits one change,
 * and returns the effect that it has if it is saved.
 */
const KEYS = [
  {
    type: "bcounter",
    first: [{ increment: 5 }, 5],
    async edit(page, n, random) {
      const amount = random(2) ? n : -3 * n;
      await page.getByLabel("Amount").fill(String(Math.abs(amount)));
      await press(page, amount > 0 ? "Increase" : "Decrease");
      return (value) => value + amount;
    },
  },
  {
    type: "lwwregister",
    first: [{ set: 0 }, 0],
    edit: (page, n) => setRegister(page, `{"z":${n},"a":0}`).then(() => () => ({ a: 0, z: n })),
  },
  {
    type: "maxregister",
    first: [{ set: 0 }, 0],
    async edit(page, n, random) {
      const value = random(3) ? n : -n;
      await setRegister(page, String(value));
      return () => value;
    },
  },
  {
    type: "ewflag",
    first: [{ disable: true }, false],
    async edit(page, _, random) {
      const isOn = random(2) === 1;
      await press(page, isOn ? "Enable" : "Disable");
      return () => isOn;
    },
  },
  {
    type: "orset",
    first: [{ add: [100] }, [100]],
    edit: (page, n) => addItem(page, { json: String(100 + n) }).then(() => (value) => [...value, 100 + n]),
  },
  {
    type: "map",
    first: [{ update: { n: { type: "gcounter", increment: 1 } } }, { n: { gcounter: 1 } }],
    async edit(page, n, random) {
      const count = random(3) ? 1000 + n : 1 + n;
      await enter(cell(page, "n"), String(count));
      return () => ({ n: { gcounter: count } });
    },
  },
];

/**
 * Keeps the status of each change, in the order of submission. The page removes them after a while.
 */
function recordChanges() {
  self.statuses = [];
  const keep = ({ addedNodes }) => addedNodes.forEach((item) => self.statuses.push(item.querySelector(".status")));
  new MutationObserver((records) => records.forEach(keep)).observe(document.getElementById("changes"), {
    childList: true,
  });
}

test(`random edits with seed ${SEED}`, async (t) => {
  const [open, server] = await Promise.all([browse(t), restartable(t)]);
  const db = new Dayfly(server.url, { ...LONG_TIMEOUTS, fresh: true });
  await db.batch(KEYS.map(({ type, first }) => ({ type, key: type, ...first[0] })));
  const page = await open(server.url);
  const [loss, random, edits] = [await responseLoss(page), generator(SEED), []];
  await page.evaluate(recordChanges);

  for (let round = 0; round < ROUNDS; round++) {
    const { type, edit } = KEYS[(round + random(2)) % KEYS.length];
    const fault = ["none", "loss", "restart", "loss and restart"][(round + random(2)) % 4];
    await openKey(page, type, type);
    loss.isOn = fault.includes("loss");
    const count = 2 + random(3);
    const killAt = fault.includes("restart") ? random(count) : -1;
    for (let step = 0; step < count; step++) {
      if (step === killAt) await server.kill();
      edits.push({ type, effect: await edit(page, edits.length + 1, random) });
    }
    // The user may leave the key while its changes are pending.
    if (random(2)) await page.fill("#key", "");
    if (killAt >= 0) await server.start();
    loss.isOn = false;
    await settled(page);
    for (const button of (await page.getByRole("button", { name: "Dismiss" }).all()).toReversed()) {
      await button.dispatchEvent("click", {}, { timeout: 1000 }).catch(() => "it has gone by itself");
    }
  }

  const states = await page.evaluate(() => self.statuses.map(({ dataset }) => dataset.state));
  assert.equal(states.length, edits.length);
  assert.ok(loss.count > 0 && states.includes("saved"), `${loss.count} lost responses, ${states}`);
  for (const { type, first } of KEYS) {
    const saved = edits.filter((edit, at) => edit.type === type && states[at] === "saved");
    const expected = saved.reduce((value, { effect }) => effect(value), first[1]);
    assert.deepEqual(await db[type](type).get(), expected, type);
    await openKey(page, type, type);
    assert.deepEqual(JSON.parse(await page.textContent("#value")), expected, type);
  }
  assert.deepEqual(open.faults, []);
});
