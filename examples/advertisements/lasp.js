// Lasp's advertisement counter. Devices count impressions without coordination, and a trigger
// withdraws an ad when it reaches its limit. An ad can exceed the limit slightly while the
// withdrawal propagates.

import { ADS, BOUND, prefix, run, withdraw } from "./campaign.js";

const shown = (ad) => `${prefix}shown/${ad}`;

for (const ad of ADS) await withdraw(ad, { type: "gcounter", key: shown(ad), until: BOUND });

await run(async (device, ad) => {
  await device.gcounter(shown(ad)).increment();
  return true;
});
