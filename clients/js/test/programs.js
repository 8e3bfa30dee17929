// Random programs whose calls must return the same whether or not each is awaited. The embedded
// package's tests use them too. DAYFLY_FIRST_SEED selects the programs.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { KeyvDayfly } from "../src/keyv.js";
import { Sessions } from "../src/sessions.js";

const FIRST_SEED = Number(process.env.DAYFLY_FIRST_SEED ?? 1);
const STEPS = 150;
const HOUR_SECONDS = 3600;
const PATIENT = { deadlineMs: 60_000 };

/** Returns a seeded generator of integers below a bound. */
export function generator(seed) {
  let state = seed;
  return (bound) => {
    state = (state + 0x9e3779b9) | 0;
    const mixed = Math.imul(state ^ (state >>> 16), 0x21f0aaad);
    return (Math.imul(mixed ^ (mixed >>> 15), 0x735a2d97) >>> 8) % bound;
  };
}

/** A retried write returns the key's current value, and increments commute, so only reads are compared. */
const done = (write) => write.then(() => "done");

/** Each takes the objects of a run, one of two names, and a number that is unique to the step. */
const CALLS = [
  ({ db }, key, n) => done(db.lwwregister(key).set(n)),
  ({ db }, key, n) => done(db.lwwregister(key).set(n)),
  ({ db }, key, n) => done(db.lwwregister(key).set(n, { confirm: "best-effort" })),
  ({ db }, key, n) => done(db.lwwregister(key).set(`${n}`.padEnd(10_000))),
  ({ db }, key) => db.lwwregister(key).get(),
  ({ db }, key) => db.lwwregister(key).read().then(summary),
  ({ db }, key) => done(db.lwwregister(key).expire({ expiresIn: HOUR_SECONDS })),
  ({ db }, key) => done(db.lwwregister(key).delete()),
  ({ db }, key, n) => done(db.pncounter(key).increment(n)),
  ({ db }, key) => db.pncounter(key).get(),
  ({ db }, key) => done(db.pncounter(key).delete()),
  ({ db }, key, n) => done(db.orset(`${key}/set`).add([n % 2])),
  ({ db }, key, n) => done(db.orset(`${key}/set`).remove([n % 2])),
  ({ db }, key) => db.orset(`${key}/set`).get(),
  ({ db, keys }, _, n) => done(db.batch(keys.map((key) => ({ type: "lwwregister", key, set: n })))),
  ({ db, keys }) => db.read(keys.map((key) => db.lwwregister(key))).then(({ values }) => values),
  ({ cache }, key, n) => cache.set(key, `${n}`),
  ({ cache }, key, n) => cache.set(key, `${n}`.padEnd(n % 4 ? 10 : 100_000)),
  ({ cache }, key) => cache.get(key),
  ({ cache }, key, n) => (n % 4 ? cache.delete(key) : cache.clear()),
  ({ limiter }, key) => done(limiter.hit(key)),
  ({ limiter }, key, n) => (n % 4 ? limiter.peek(key).then(({ remaining }) => remaining) : limiter.reset(key)),
  ({ sessions, id }, _, n) => (n % 3 ? sessions.set(id, { n }) : sessions.touch(id)),
  ({ sessions, id }) => sessions.get(id),
];

const summary = ({ value, exists, expiresAt }) => ({ value, exists, hasTtl: expiresAt !== undefined });

/** Returns the steps of a program, which uses only some kinds of calls so that these meet often. */
function program(seed) {
  const random = generator(seed);
  const calls = CALLS.filter(() => random(3) > 0);
  const steps = Array.from({ length: STEPS }, () => ({ call: calls[random(calls.length)], name: random(2) }));
  // Every call ends the program once, so that the reads show the final state.
  return [...steps, ...[0, 1].flatMap((name) => CALLS.toReversed().map((call) => ({ call, name })))];
}

async function run(db, seed, isAwaited) {
  const prefix = randomUUID();
  const sessions = new Sessions(db, { prefix, ...PATIENT });
  const objects = {
    db,
    keys: [`${prefix}-a`, `${prefix}-b`],
    cache: new KeyvDayfly(db, { prefix, ...PATIENT }),
    limiter: db.limiter(`${prefix}-limit`, {
      limit: 1000,
      windowMs: 3_600_000,
      algorithm: seed % 2 ? "sliding" : "fixed",
    }),
    sessions,
    id: await sessions.create({}),
  };
  const results = [];
  for (const [n, { call, name }] of program(seed).entries()) {
    const result = call(objects, objects.keys[name], n + 1);
    results.push(isAwaited ? await result : result);
  }
  return Promise.all(results);
}

/** Compares the unawaited calls of `db` with the awaited calls of `reference`. */
export async function checkPrograms(db, reference, count) {
  for (let seed = FIRST_SEED; seed < FIRST_SEED + count; seed++) {
    const [actual, expected] = await Promise.all([run(db, seed, false), run(reference, seed, true)]);
    for (const [step, result] of actual.entries()) {
      assert.deepEqual(result, expected[step], `step ${step} of seed ${seed}: ${program(seed)[step].call}`);
    }
  }
}
