// The same with bounded counters. A device shows an ad only if it could take one from the ad's budget, so none is
// shown too often. The price is a lease through the broker for each impression.

import { ADS, BOUND, db, prefix, run, withdraw } from "./campaign.js";

const budget = (ad) => `${prefix}budget/${ad}`;

for (const ad of ADS) {
  await db.bcounter(budget(ad)).increment(BOUND);
  // The bound of a counter is "at least"; that of a minimum is "at most".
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
