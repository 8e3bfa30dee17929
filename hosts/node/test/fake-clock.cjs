// An application's test with fake timers, which fake-clock.test.js runs. It loads the CommonJS
// build, which unlike an ES module sees the fakes in node:timers.

const assert = require("node:assert/strict");
const session = require("express-session");

const [library, step, data] = process.argv.slice(2);
const [MINUTE_MS, HOUR_MS, DAY_MS] = [60_000, 3_600_000, 86_400_000];

/** @returns {{tick(ms: number): void, uninstall(): void}} */
function installClock() {
  if (library === "sinon") return require("@sinonjs/fake-timers").install({ now: Date.now() });
  // This clock starts in the past.
  const { timers } = require("node:test").mock;
  timers.enable({ now: Date.now() - 1000 * DAY_MS });
  return { tick: (ms) => timers.tick(ms), uninstall: () => timers.reset() };
}

async function main() {
  let clock = step === "load" ? installClock() : undefined;
  const { sessionStore } = require("../dist/generated/client/src/express.js");
  const db = await require("../dist/src/index.js").connect({ env: {}, data: data || ":memory:" });
  await db.bcounter("stock").increment(10);
  await db.lwwregister("code").set(0, { expiresIn: 60 });
  clock ??= installClock();

  const [code, store] = [db.lwwregister("code"), sessionStore(session, db)];
  for (const ms of [MINUTE_MS, 3 * HOUR_MS, (data ? 1 : 400) * DAY_MS]) {
    const limiter = db.limiter(`logins-${ms}`, { limit: 1, windowMs: ms });
    await code.set(ms, { expiresIn: ms / 1000 });
    await store.set(`id-${ms}`, { cookie: { originalMaxAge: ms } });
    assert.equal((await limiter.hit("anna")).allowed, true);
    const watch = code.watch();
    assert.equal((await watch.next()).value, ms);
    const change = watch.next();
    clock.tick(ms - 1);
    assert.equal(await code.get(), ms);
    assert.equal((await limiter.hit("anna")).allowed, false);
    clock.tick(2);
    assert.equal((await change).value, null);
    assert.equal(await code.get(), null);
    assert.equal(await store.get(`id-${ms}`), null);
    await watch.return();
    const pending = db.bcounter("stock").decrement();
    clock.tick(ms);
    await pending;
  }

  clock.uninstall();
  assert.equal(await db.bcounter("stock").decrement(), 6);
  assert.equal(await code.set("real", { expiresIn: 600 }), "real");
  assert((await code.read()).expiresAt <= Date.now() + 600_000);
  await db.close();
  console.log("finished");
}

main();
