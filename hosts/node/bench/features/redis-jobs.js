// The jobs with ioredis. Each returns the call to time.

import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { RedisStore as RedisSessions } from "connect-redis";
import { RedisStore as RedisHits } from "rate-limit-redis";
import { createClient } from "redis";
import { cacheJobs, flagJob, pageJob, watchJob } from "./adapters.js";
import { anyItem, anyKey, flagWith, HOUR_MS, inParts, newItem, range, record, WRITTEN } from "./cases.js";

/** The Lua scripts, which the Python worker gets too. */
export const SCRIPTS = {
  hit: `local n = redis.call('incr', KEYS[1]); if n == 1 then redis.call('pexpire', KEYS[1], ${HOUR_MS}) end; return n`,
  take: "return redis.call('get', KEYS[1]) ~= '0' and redis.call('decr', KEYS[1])",
};

export async function fillRedis(redis, { name, shape, count, bytes }) {
  if (shape === "stock") return redis.set(name, 1e9);
  if (shape === "flag") return redis.set(`flags/${name}`, JSON.stringify(flagWith(count)));
  const text = shape === "registers" && JSON.stringify(record(bytes));
  for (const part of inParts(range(count), 500)) {
    if (text) await redis.mset(part.flatMap((at) => [`${name}/${at}`, text]));
    else if (shape === "set") await redis.sadd(name, ...part.map((at) => `m${at}`));
    else await redis.zadd(name, ...part.flatMap((at) => [at + 1, `m${at}`]));
  }
  // A scan would visit the keys of all jobs.
  if (text)
    await redis.sadd(
      `${name}:keys`,
      range(count).map((at) => `${name}/${at}`),
    );
}

/** An OpenFeature provider that reads the flag at each evaluation. */
function provider(redis) {
  async function resolveBooleanEvaluation(name, _, { targetingKey }) {
    const { value, overrides } = JSON.parse(await redis.get(`flags/${name}`));
    return { value: overrides[targetingKey] ?? value };
  }
  return { metadata: { name: "redis" }, runsOn: "server", resolveBooleanEvaluation };
}

function keyvStore(redis) {
  return {
    get: (key) => redis.get(key),
    set: (key, text, ms) => redis.set(key, text, "PX", ms),
    delete: (key) => redis.del(key),
    clear: () => redis.flushdb(),
  };
}

/** connect-redis works only with node-redis. */
async function redisPageJob({ host, port }) {
  const client = await createClient({ socket: { host, port } }).connect();
  const sendCommand = (...command) => client.sendCommand(command);
  return pageJob(new RedisSessions({ client }), new RedisHits({ sendCommand }));
}

export function redisJobs(redis) {
  for (const [name, lua] of Object.entries(SCRIPTS)) redis.defineCommand(name, { lua, numberOfKeys: 1 });
  const getAll = async (keys) => (await redis.mget(keys)).map((text) => JSON.parse(text));
  const update = (data) => redis.zincrby(data.name, 1, anyItem(data));
  let page;
  return {
    get: (job) => async () => assert.ok(JSON.parse(await redis.get(anyKey(job.data)))),
    getMany: (job) => async () =>
      assert.ok((await getAll(range(job.count).map(() => anyKey(job.data)))).every(Boolean)),
    list: (job) => async () => {
      assert.equal((await getAll(await redis.smembers(`${job.data.name}:keys`))).length, job.data.count);
    },
    set({ bytes }) {
      const value = record(bytes);
      return () => redis.set(anyKey(WRITTEN), JSON.stringify(value));
    },
    batch({ count, bytes }) {
      const value = record(bytes);
      return () => redis.mset(range(count).flatMap((at) => [`batch/${at}`, JSON.stringify(value)]));
    },
    increment: () => () => redis.incr(`counts/${anyKey(WRITTEN)}`),
    take: (job) => () => redis.take(job.data.name),
    hit: () => () => redis.hit(`hits/${anyKey(WRITTEN)}`),
    add: (job) => () => redis.sadd(job.data.name, newItem()),
    size: (job) => async () => assert.equal(await redis.scard(job.data.name), job.data.count),
    update: (job) => () => update(job.data),
    top: (job) => () => update(job.data).then(() => redis.zrevrange(job.data.name, 0, 9, "WITHSCORES")),
    rank: (job) => async () => assert.notEqual(await redis.zrevrank(job.data.name, anyItem(job.data)), null),
    expire: (job) => async () => assert.ok(await redis.pexpire(job.data.name, HOUR_MS)),
    delete: (job) => () => redis.del(job.data.name),
    ...cacheJobs(keyvStore(redis)),
    flag: (job) => flagJob(provider(redis), job.data),
    async watch({ count }, signal) {
      const [arrivals, subscriber] = [new EventEmitter(), redis.duplicate()];
      signal.addEventListener("abort", () => subscriber.disconnect());
      await subscriber.on("message", (_, number) => arrivals.emit(number)).subscribe(range(count).map(String));
      return watchJob((number) => redis.multi().set("watched", number).publish("0", number).exec(), arrivals);
    },
    page: () => (page ??= redisPageJob(redis.options)),
  };
}
