import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { Dayfly } from "dayfly";
import { makeKey, makeToken } from "dayfly/tokens";
import { LONG_TIMEOUTS } from "./partition.js";
import { setting, up } from "./servers.js";

const KEY = makeKey();
const ALL = { may: "all" };
const run = (...args) => execFileSync(setting("DAYFLY"), ["token", ...args], { encoding: "utf8" }).trim();

test("a server grants exactly what the token says", async (t) => {
  const [privateKey, publicKey] = run("key", "ed25519").split("\n");
  const { url } = await up(t, "--replicas", "1", "--token-keys", `${KEY},${publicKey}`);
  const client = async (...args) => new Dayfly(url, { ...LONG_TIMEOUTS, token: await makeToken(...args) });
  for (const [at, key] of [KEY, privateKey].entries()) {
    const db = await client(key, [
      { may: ["read", "write"], prefix: 'cart/"é/' },
      { may: ["read"], types: ["ewflag"] },
    ]);
    assert.equal(await db.gcounter('cart/"é/n').increment(), at + 1);
    assert.equal(await db.ewflag("any").get(), false);
    await assert.rejects(db.gcounter("cart/n").get(), { code: "forbidden" });
    await assert.rejects(db.ewflag("any").enable(), { code: "forbidden" });
  }
  await assert.rejects((await client(makeKey(), ALL)).status(), { code: "bad_token" });
  await assert.rejects(makeToken(publicKey, ALL), /ed25519-private/);
});

test("the binary reads every claim", async () => {
  const options = { expiresIn: 600, subject: "ann", origins: ["https://a.example"], audience: ["c"] };
  const token = await makeToken(`\ufeff\r\n${KEY}\r\n${makeKey()}`, ALL, options);
  const lines = run("explain", "--token-keys", KEY, token).split("\n");
  const claims = Object.fromEntries(lines.map((line) => /^(\w+) +(.*)/.exec(line).slice(1)));
  assert.match(claims.may, /^read, write, delete, watch, admin /);
  assert.deepEqual([claims.subject, claims.origins, claims.clusters], ['"ann"', "https://a.example", "c"]);
  assert.equal(claims.signature, "right");
  assert.ok(Number(claims.expires.split(" ")[1]) <= 601);
});

test("bad input names its cause, but not the key", async () => {
  for (const [cause, ...args] of [
    [/the first key/, undefined, ALL],
    [/at least 32 bytes/, "a:hs256:hidden", ALL],
    [/ed25519-private/, "a:ed25519-private:hidden", ALL],
    [/at least one grant/, KEY, []],
    [/may must be/, KEY, { may: "read" }],
    [/may must be/, KEY, { may: ["own"] }],
    [/omit it/, KEY, { may: "all", prefix: undefined }],
    [/omit it/, KEY, { may: "all", key: undefined }],
    [/not both/, KEY, { may: "all", key: "a", prefix: "a" }],
    [/number of bytes/, KEY, { may: "all", quota: "1MB" }],
    [/unknown option prefx/, KEY, { may: "all", prefx: "a/" }],
    [/unknown option prefix/, KEY, ALL, { prefix: "a/" }],
    [/origins/, KEY, ALL, { origins: "https://a.example" }],
    [/expiresIn/, KEY, ALL, { expiresIn: NaN }],
  ]) {
    await assert.rejects(makeToken(...args), ({ message }) => cause.test(message) && !message.includes("hidden"));
  }
});
