// Different limits have different counters, and a changed window applies.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Dayfly } from "dayfly";
import { rateLimitStore } from "dayfly/express";
import { LONG_TIMEOUTS } from "./partition.js";
import { up } from "./servers.js";

const [MINUTE_MS, HOUR_MS] = [60_000, 3_600_000];

function storeFor(db, settings, options) {
  const store = rateLimitStore(db, options);
  store.init(settings);
  return store;
}

test("limits", async (t) => {
  const { url } = await up(t, "--replicas", "1");
  const deploy = () => new Dayfly(url, LONG_TIMEOUTS);

  await t.test("with other settings count separately, and with the same ones need a prefix", async () => {
    const [db, login] = [deploy(), { limit: 3, windowMs: HOUR_MS }];
    for (const settings of [login, { ...login, limit: 100 }, { ...login, windowMs: MINUTE_MS }]) {
      assert.equal((await storeFor(db, settings).increment("anna")).totalHits, 1);
    }
    assert.equal((await storeFor(deploy(), login).increment("anna")).totalHits, 2);
    const second = rateLimitStore(db);
    assert.throws(() => second.init(login), /prefix/);
    await assert.rejects(second.increment("anna"), /prefix/);
  });

  await t.test("with one prefix or name cannot have two windows", () => {
    const db = deploy();
    storeFor(db, { windowMs: HOUR_MS }, { prefix: "shared/" });
    storeFor(db, { windowMs: HOUR_MS }, { prefix: "shared/" });
    assert.throws(() => storeFor(db, { windowMs: MINUTE_MS }, { prefix: "shared/" }), /share their counters/);
    for (const limit of [1, 2]) db.limiter("api", { limit, windowMs: HOUR_MS });
    assert.throws(() => db.limiter("api", { limit: 1, windowMs: MINUTE_MS }), /its own name/);
  });

  for (const algorithm of ["fixed", "sliding"]) {
    await t.test(`apply a shorter window after a deployment: ${algorithm}`, async () => {
      const limiter = (windowMs) => deploy().limiter("changed", { limit: 1, windowMs, algorithm });
      await limiter(HOUR_MS).hit("anna");
      assert.ok((await limiter(MINUTE_MS).hit("anna")).resetAt < Date.now() + 2 * MINUTE_MS);
    });
  }

  await t.test("store the shortened window", async () => {
    await storeFor(deploy(), { windowMs: HOUR_MS }, { prefix: "named/" }).increment("anna");
    await storeFor(deploy(), { windowMs: MINUTE_MS }, { prefix: "named/" }).increment("anna");
    assert.ok((await deploy().pncounter("named/anna").read({ fresh: true })).expiresAt <= Date.now() + MINUTE_MS);
  });
});
