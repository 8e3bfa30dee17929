// The advertisement counter with bounded counters. A device shows an ad only after decrementing the
// ad's budget, so no ad exceeds its limit. The cost is one counter lease through the broker per
// impression.

import { ADS, BOUND, db, prefix, run, withdraw } from "./campaign.js";

const budget = (ad) => `${prefix}budget/${ad}`;

for (const ad of ADS) {
  await db.bcounter(budget(ad)).increment(BOUND);
  // `until` on a counter means "at least". On a `min` view it means "at most", which is needed
  // here.
  await db.view(budget(ad)).define({ from: { type: "bcounter", key: budget(ad) }, steps: [{ min: "" }] });
  await withdraw(ad, { view: budget(ad), until: 0 });
}

await run(async (device, ad) => {
  try {
    await device.bcounter(budget(ad)).decrement();
    return true;
  } catch (error) {
    if (error.code === "insufficient") return false;
    throw error;
  }
});
