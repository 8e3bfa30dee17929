// Setup shared by both variants: the ads, their contracts, and a view of the ads to show.

import { Dayfly } from "dayfly";

/** The target number of impressions per ad. */
export const BOUND = 10;
export const ADS = ["bikes", "books", "shoes", "tea"];
/** The prefix of all keys and views created by this run. */
export const prefix = `campaign/${crypto.randomUUID()}/`;

const urls = process.argv.length > 2 ? process.argv.slice(2) : Array(3).fill("http://127.0.0.1:8080");
export const db = new Dayfly(urls);

// Only ads with a contract are shown, and "tea" has none. Removal from a twopset is final, so a
// withdrawn ad cannot come back.
await db.twopset(`${prefix}ads`).add(ADS);
await db.gset(`${prefix}contracts`).add(["bikes", "books", "shoes"].map((ad) => ({ ad, payer: `${ad} & co` })));
await db.view(`${prefix}to-show`).define({
  from: { type: "twopset", key: `${prefix}ads` },
  steps: [
    { product: { from: { type: "gset", key: `${prefix}contracts` } } },
    { filter: { "/0": { same_as: "/1/ad" } } },
    { map: "/0" },
  ],
});

/** Defines a trigger that withdraws an ad. */
export const withdraw = (ad, when) =>
  db.trigger(prefix + ad).define({ when, write: [{ type: "twopset", key: `${prefix}ads`, remove: [ad] }] });

/**
 * Simulates one device per URL until no ad is left. `show(device, ad)` returns whether the ad was
 * shown.
 */
export async function run(show) {
  const shown = Object.fromEntries(ADS.map((ad) => [ad, 0]));
  async function browse(url) {
    const device = new Dayfly(url, { session: db.session.export() });
    for (let ads; (ads = await device.view(`${prefix}to-show`).get()).length > 0;) {
      const ad = ads[Math.floor(Math.random() * ads.length)];
      if (await show(device, ad)) shown[ad]++;
    }
  }
  await Promise.all(urls.map(browse));
  for (const ad of ADS) console.log(`${ad}: shown ${shown[ad]} times`);

  // Clean up, because a cluster allows at most 256 views.
  for await (const { trigger } of db.triggers()) if (trigger.startsWith(prefix)) await db.trigger(trigger).delete();
  for await (const { view } of db.views()) if (view.startsWith(prefix)) await db.view(view).delete();
  for await (const { type, key } of db.keys({ prefix })) await db[type](key).delete();
}
