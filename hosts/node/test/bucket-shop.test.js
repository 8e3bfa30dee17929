// Sessions, a ticket sale and triggers together, on functions that freeze after each invocation.
// DAYFLY_FIRST_SEED selects who does what, and when.

import assert from "node:assert/strict";
import { createServer } from "node:http";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { sessionStore } from "dayfly-embedded/express";
import { listen } from "./http-servers.js";
import { MemoryBucket } from "./memory-bucket.js";

const SEED = Number(process.env.DAYFLY_FIRST_SEED ?? 0);
const FUNCTIONS = 8;
const TICKETS = FUNCTIONS + 1;
/** The failures that a contended bucket may cause. */
const OVERLOAD = ["busy", "unconfirmed", "timeout", "not_yet", "no_rights", "no_replica"];

/** Returns a generator of integers below its argument. */
function seeded(seed) {
  let state = seed;
  return (bound) => {
    state = (Math.imul(state, 1664525) + 1013904223) >>> 0;
    return Math.floor((state / 2 ** 32) * bound);
  };
}

/** The environments of one function. Each runs one invocation at a time, and is frozen otherwise. */
class Platform {
  #idle = [];
  #thawed = new Map();
  #timeoutMs;

  static async start(bucket, timeoutMs, options) {
    const platform = new Platform();
    platform.#timeoutMs = timeoutMs;
    for (let index = 0; index < FUNCTIONS; index++) {
      const user = `function${index}`;
      platform.#idle.push({ user, invoke: await bucket.function(user, options) });
      platform.#freeze(user);
    }
    return platform;
  }

  /** Resolves once the environment of `user` is running. */
  running(user) {
    return this.#thawed.get(user)?.promise;
  }

  /** Runs `handler` in a random idle environment. */
  async invoke(draw, handler) {
    const [environment] = this.#idle.splice(draw(this.#idle.length), 1);
    this.#thawed.get(environment.user).resolve();
    try {
      return await environment.invoke(this.#timeoutMs, handler);
    } finally {
      this.#freeze(environment.user);
      this.#idle.push(environment);
    }
  }

  #freeze(user) {
    const thaw = {};
    thaw.promise = new Promise((resolve) => (thaw.resolve = resolve));
    this.#thawed.set(user, thaw);
  }
}

const sessions = (db) => sessionStore({ Store: class {} }, db);
const purchase = (buyer) => [
  { type: "bcounter", key: "tickets", decrement: 1 },
  { type: "gset", key: "buyers", add: [buyer] },
  { type: "gcounter", key: `sold/${buyer}`, increment: 1 },
];

/** Logs in, changes the session, buys a ticket and logs out. Returns whether the purchase succeeded. */
async function visit(platform, draw, buyer) {
  const attempt = async (handler) => {
    await sleep(draw(500));
    try {
      return { value: await platform.invoke(draw, handler) };
    } catch (error) {
      assert.ok(OVERLOAD.includes(error.code), error);
    }
  };
  /** Reloads the page until it works. */
  const insist = async (handler) => {
    for (let count = 0; count < 20; count++) {
      const result = await attempt(handler);
      if (result) return result.value;
    }
    assert.fail(`${buyer} gave up`);
  };
  const load = () => insist(async (db) => (await sessions(db).get(buyer))?.step);
  const change = async (db) => {
    const store = sessions(db);
    await store.set(buyer, Object.assign(await store.get(buyer), { step: "changed" }));
  };
  await insist((db) => sessions(db).set(buyer, { step: "new", cookie: { originalMaxAge: 3_600_000 } }));
  assert.equal(await load(), "new");
  await insist(change);
  assert.equal(await load(), "changed");
  const hasBought = (await attempt((db) => db.batch(purchase(buyer)))) !== undefined;
  await insist((db) => sessions(db).destroy(buyer));
  assert.equal(await load(), undefined);
  return hasBought;
}

/** Sells the remaining tickets at a server, and returns how many there were. */
async function sellRest(shop) {
  for (let count = 0, failures = 0; ;) {
    try {
      await shop.batch(purchase(`late-${count + failures}`));
      count++;
    } catch (error) {
      if (error.code === "insufficient") return count;
      assert.ok(OVERLOAD.includes(error.code) && ++failures < 10, error);
    }
  }
}

async function runShop(t, { writeIntervalMs, timeoutMs }) {
  const [bucket, called] = [await MemoryBucket.start(t), new Set()];
  const hook = createServer((request, response) => response.end(called.add(request.url) && ""));
  const triggerHosts = await listen(t, hook);
  const setup = await bucket.server("setup", { triggerHosts });
  await setup.bcounter("tickets").increment(TICKETS);
  await setup.view("sold").define({ from: { prefix: "sold/" }, steps: [{ sum: "/value" }] });
  for (let until = 1; until <= TICKETS; until++) {
    const call = { url: `http://${triggerHosts}/${until}` };
    await setup.trigger(`sold-${until}`).define({ when: { view: "sold", until }, call });
  }
  await setup.close();

  const platform = await Platform.start(bucket, timeoutMs, { triggerHosts });
  bucket.writeIntervalMs = writeIntervalMs;
  bucket.intercept = async ({ user }) => {
    await sleep(30);
    await platform.running(user);
  };
  // The rush may be so contended that none of its purchases is acknowledged.
  await platform.invoke(seeded(SEED), (db) => db.batch(purchase("early")));
  const buyers = Array.from({ length: FUNCTIONS }, (_, index) => `buyer-${index}`);
  const bought = await Promise.all(buyers.map((buyer, at) => visit(platform, seeded(SEED * 8 + at), buyer)));
  const acknowledged = ["early", ...buyers.filter((_, at) => bought[at])];
  const calledByFunctions = called.size;
  t.diagnostic(`seed ${SEED}: functions sold ${acknowledged.length} tickets and fired ${calledByFunctions} triggers`);
  assert.ok(calledByFunctions >= acknowledged.length, "a trigger was missed");

  const shop = await bucket.server("shop", { triggerHosts });
  await sellRest(shop);
  const { value, locked } = await shop.bcounter("tickets").read({ fresh: true });
  assert.deepEqual({ value, locked }, { value: 0, locked: undefined });
  const owners = await shop.gset("buyers").get();
  assert.equal(owners.length, TICKETS);
  for (const buyer of acknowledged) assert.ok(owners.includes(buyer), buyer);
  await shop.close();
  assert.equal(called.size, TICKETS);
}

describe("no stale session, locked ticket or missed trigger", { concurrency: true }, () => {
  test("with 30 ms per request", (t) => runShop(t, { writeIntervalMs: 0, timeoutMs: 3000 }));
  test("with one write a second per key", (t) => runShop(t, { writeIntervalMs: 1000, timeoutMs: 10_000 }));
});
