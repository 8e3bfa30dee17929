// The jobs with Dayfly's JavaScript API. Each returns the call to time.

import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import session from "express-session";
import { rateLimitStore, sessionStore } from "../../../../clients/js/src/express.js";
import { KeyvDayfly } from "../../../../clients/js/src/keyv.js";
import { DayflyProvider } from "../../../../clients/js/src/openfeature.js";
import { cacheJobs, flagJob, pageJob, watchJob } from "./adapters.js";
import { anyItem, anyKey, flagWith, HOUR_MS, inParts, newItem, range, record, WRITTEN } from "./cases.js";

const score = (increment) => ({ type: "pncounter", increment });

export async function fillDayfly(db, { name, shape, count, bytes }) {
  if (shape === "stock") return db.bcounter(name).increment(1e9);
  if (shape === "flag") return db.lwwregister(`flags/${name}`).set(flagWith(count));
  const set = shape === "registers" && record(bytes);
  for (const part of inParts(range(count), set ? Math.ceil(20_000 / bytes) : 500)) {
    if (set) await db.batch(part.map((at) => ({ type: "lwwregister", key: `${name}/${at}`, set })));
    else if (shape === "set") await db.orset(name).add(part.map((at) => `m${at}`));
    else await db.map(name).update(Object.fromEntries(part.map((at) => [`m${at}`, score(at + 1)])));
  }
}

export function dayflyJobs(db) {
  const limiter = db.limiter("hits", { limit: 1e9, windowMs: HOUR_MS });
  const update = (data) => db.map(data.name).update({ [anyItem(data)]: score(1) });
  let page;
  return {
    get: (job) => async () => assert.ok(await db.lwwregister(anyKey(job.data)).get()),
    getMany: (job) => async () => {
      const { values } = await db.read(range(job.count).map(() => ({ type: "lwwregister", key: anyKey(job.data) })));
      assert.ok(values.every(Boolean));
    },
    list: (job) => async () => {
      assert.equal((await Array.fromAsync(db.list({ prefix: `${job.data.name}/` }))).length, job.data.count);
    },
    set({ bytes }) {
      const value = record(bytes);
      return () => db.lwwregister(anyKey(WRITTEN)).set(value, { minimal: true });
    },
    batch({ count, bytes }) {
      const set = record(bytes);
      return () => db.batch(range(count).map((at) => ({ type: "lwwregister", key: `batch/${at}`, set })));
    },
    increment: () => () => db.gcounter(`counts/${anyKey(WRITTEN)}`).increment(),
    take: (job) => () => db.bcounter(job.data.name).decrement(),
    hit: () => () => limiter.hit(anyKey(WRITTEN)),
    add: (job) => () => db.orset(job.data.name).add([newItem()]),
    size: (job) => async () => assert.equal(await db.orset(job.data.name).size(), job.data.count),
    update: (job) => () => update(job.data),
    top: (job) => () => update(job.data).then(() => db.map(job.data.name).top(10)),
    rank: (job) => async () => assert.ok(await db.map(job.data.name).rank(anyItem(job.data))),
    expire: (job) => async () => assert.ok(await db.map(job.data.name).expire({ expiresIn: HOUR_MS / 1000 })),
    delete: (job) => () => db.map(job.data.name).delete(),
    ...cacheJobs(new KeyvDayfly(db)),
    flag: (job) => flagJob(new DayflyProvider(db), job.data),
    async watch({ count }, signal) {
      const [arrivals, keys] = [new EventEmitter(), range(count).map((at) => db.lwwregister(`w${count}/${at}`))];
      const watches = keys.map((key) => key.watch({ signal }));
      await Promise.all(watches.map((watch) => watch.next()));
      for (const watch of watches) void Array.fromAsync(watch, (number) => void arrivals.emit(String(number)));
      return watchJob((number) => keys[0].set(number), arrivals);
    },
    page: () => (page ??= pageJob(sessionStore(session, db), rateLimitStore(db))),
  };
}
