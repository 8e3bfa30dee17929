// The console shows what its access token can use, and nothing else.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Dayfly } from "../../clients/js/src/index.js";
import { makeToken } from "../../clients/js/src/tokens.js";
import { LONG_TIMEOUTS } from "../../clients/js/test/partition.js";
import { TOKEN_KEYS, nodes } from "../../clients/js/test/servers.js";
import { browse, shows } from "./browser.js";
import { cell, enter, logIn } from "./console.js";

const ALL = ["read", "write", "delete", "watch", "admin"];
const token = (...grants) => makeToken(TOKEN_KEYS, grants);

test("the console with access tokens", async (t) => {
  const [open, [{ url }]] = await Promise.all([browse(t), nodes(t, 2, "--token-keys", TOKEN_KEYS)]);
  const full = await token({ may: ALL });
  const db = new Dayfly(url, { ...LONG_TIMEOUTS, token: full });
  await db.batch([
    { type: "lwwregister", key: "secret/plan", set: "classified" },
    { type: "lwwregister", key: "flags/classified", set: true },
    { type: "map", key: "cart/anna", update: { pears: { type: "gcounter", increment: 1 } } },
    { type: "gcounter", key: "cart/total", increment: 1 },
  ]);
  const page = await open(`${url}/#type=lwwregister&key=secret/plan`);
  const forbidden = [];
  page.on("response", (response) => response.status() === 403 && forbidden.push(response.url()));

  await t.test("asks for a token, and shows every panel to a full one", async () => {
    for (const wrong of ["wrong", "wr…ng"]) {
      await logIn(page, wrong);
      await shows(page, "#login-error", /token/);
    }
    await logIn(page, full);
    await shows(page, "#value", '"classified"');
    await shows(page, "#flags a", "classified");
    await shows(page, "#traffic", /Broker frames[\d.]+\/s[1-9]/);
    await shows(page, "#agreement", "2 of 2 awake members agree");
  });

  await t.test("keeps nothing of an expired token, and opens at the next one's prefix and type", async () => {
    const expired = await makeToken(TOKEN_KEYS, { may: ALL }, { expiresIn: 1 });
    await page.route("**/v1/**", (route) =>
      route.continue({ headers: { ...route.request().headers(), authorization: `Bearer ${expired}` } }),
    );
    await shows(page, "#login-error", /expired/);
    await page.unrouteAll({ behavior: "wait" });
    await logIn(page, await token({ may: ["read", "write"], prefix: "cart/", types: ["map"] }));
    await shows(page, "#keys a", "cart/anna");
    await shows(page, "h2", "Prefixes|Keys|Value");
    await shows(page, ".error", "");
    assert.doesNotMatch(await page.content(), /classified|secret|served by/);
  });

  await t.test("edits and follows a key without the rights to watch and delete", async () => {
    await page.click("#keys a");
    await enter(cell(page, "pears"), "3");
    await shows(page, "#value", '{"pears":{"gcounter":3}}');
    await db.map("cart/anna").update({ pears: { type: "gcounter", increment: 1 } });
    await shows(page, "#value", '{"pears":{"gcounter":4}}');
    await shows(page, ".delete", "");
    await page.fill("#prefix", "secret/");
    await shows(page, "#keys-note", "Your token does not cover this prefix.");
  });

  await t.test("opens the only key of a token, without controls if it may only read", async () => {
    await page.click("#forget");
    await logIn(page, await token({ may: ["read"], key: "cart/total" }));
    await shows(page, "#value", "1");
    await shows(page, "h2", "Prefixes|Value");
    await shows(page, "main button", "");
  });

  assert.deepEqual([open.faults, forbidden], [[], []]);
});
