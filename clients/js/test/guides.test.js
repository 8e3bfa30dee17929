// Runs the `js` blocks of a guide as one module. `EXPRESSION; // => VALUE` is an assertion.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { twoNodes } from "./partition.js";
import { serve, up } from "./servers.js";

/** Returns the variables that `names` lists. With a `heading`, runs only that section. */
async function runGuide(t, /** @type {string} */ page, names = "", heading = "") {
  const whole = readFileSync(new URL(`../../../docs/guides/${page}`, import.meta.url), "utf8");
  const text = heading ? whole.split("\n## ").find((section) => section.startsWith(heading)) : whole;
  const code = Array.from(text.matchAll(/^```js\n(.*?)^```/gms), ([, block]) => block)
    .join("")
    .replaceAll("http://127.0.0.1:8080", (await up(t)).url)
    .replace(/ from "(.*)";/g, (_, name) => ` from "${import.meta.resolve(name)}";`)
    .replace(/^(.*);\s\/\/ => (.*)$/gm, "check($1, $2);");
  const module = `import assert from "node:assert/strict";
    export let checks = 0;
    const check = (actual, expected) => (checks++, assert.deepEqual(actual, expected));
    ${code}
    export { ${names} };
    //# sourceURL=${page}`;
  const result = await import(`data:text/javascript,${encodeURIComponent(module)}`);
  assert.equal(result.checks, text.split("// => ").length - 1);
  return result;
}

test("the recipes of Coming from Redis return the documented values", async (t) => {
  assert((await runGuide(t, "redis.md")).checks > 0);
});

test("the examples for Keyv and OpenFeature return the documented values", async (t) => {
  assert((await runGuide(t, "keyv.md")).checks > 0);
  assert((await runGuide(t, "feature-flags.md")).checks > 0);
  assert((await runGuide(t, "../../clients/js/README.md", "", "OpenFeature")).checks > 0);
});

test("the README's poll counts one vote per user", async (t) => {
  assert((await runGuide(t, "../../clients/js/README.md", "", "Build a poll")).checks > 0);
});

test("as Coming from Redis warns, two replicas can grant one lock and one id twice", async (t) => {
  const { clients, apart } = await twoNodes(t);
  await apart(async () => {
    for (const [owner, db] of clients.entries()) {
      assert.equal(await db.ivar("lock").set(owner), owner);
      assert.equal(await db.gcounter("ids").increment(), 1);
    }
  });
  assert.equal(await clients[0].ivar("lock").get(), await clients[1].ivar("lock").get());
  assert.equal(await clients[0].gcounter("ids").get(), 2);
});

test("the application in the rate limit guide rejects the eleventh request", async (t) => {
  const url = await serve(t, (await runGuide(t, "rate-limits.md", "app")).app);
  for (let count = 1; count <= 11; count++) assert.equal((await fetch(url)).status, count <= 10 ? 200 : 429);
});

test("the application in the session guide counts visits until the logout", async (t) => {
  process.env.SESSION_SECRET = "test";
  const url = await serve(t, (await runGuide(t, "sessions.md", "app")).app);
  const first = await fetch(url);
  const headers = { cookie: first.headers.get("set-cookie").split(";")[0] };
  const visit = async () => (await fetch(url, { headers })).json();
  assert.deepEqual([await first.json(), await visit()], [1, 2]);
  await fetch(`${url}/logout`, { method: "POST", headers });
  assert.equal(await visit(), 1);
});
