// Lasp's advertisement counter. Devices count what they show and ask nobody; a trigger withdraws an ad at its bound.
// So each ad is shown at least that often, and some more times while the withdrawal is on its way.

import { ADS, BOUND, prefix, run, withdraw } from "./campaign.js";

const shown = (ad) => `${prefix}shown/${ad}`;

for (const ad of ADS) await withdraw(ad, { type: "gcounter", key: shown(ad), until: BOUND });

await run(async (device, ad) => {
  await device.gcounter(shown(ad)).increment();
  return true;
});
