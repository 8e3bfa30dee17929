// What the tests make a Worker do with its module-level client.

import { OpenFeature } from "@openfeature/server-sdk";
import { DayflyProvider } from "dayfly-embedded/openfeature";
import { Sessions } from "dayfly-embedded/sessions";

export function clientActions(db) {
  const limiter = db.limiter("pages", { limit: 10, windowMs: 600_000 });
  OpenFeature.setProvider(new DayflyProvider(db, { deadlineMs: 60_000 }));
  const sessions = new Sessions(db, { deadlineMs: 60_000 });
  return {
    session: (method, ...args) => sessions[method](...args),
    call: (type, key, method, ...args) => db[type](key)[method](...args),
    db: (method, ...args) => db[method](...args),
    increment: (key) => db.gcounter(key).increment(),
    get: (key) => db.gcounter(key).get(),
    incrementAndGet: async (key) => [await db.gcounter(key).increment(), await db.gcounter(key).get()],
    hit: async (id) => (await limiter.hit(id, { deadlineMs: 60_000 })).allowed,
    flag: (name) => OpenFeature.getClient().getNumberValue(name, -1),
    /** Responds while another action is in progress, whose I/O then ends. */
    async abandon(ms, action, ...args) {
      this[action](...args);
      await scheduler.wait(ms);
    },
    async until(key, goal) {
      const [value] = await Promise.all([db.gcounter(key).until(goal), db.gcounter("waiting").increment()]);
      return value;
    },
    async watch(key, goal) {
      for await (const value of db.gcounter(key).watch()) {
        if (value >= goal) return value;
        await db.gcounter("waiting").increment();
      }
    },
  };
}

export async function runAction(actions, request) {
  try {
    return Response.json((await actions[request.url.split("/").at(-1)](...(await request.json()))) ?? null);
  } catch (error) {
    return new Response(`${error.code}: ${error.message}`, { status: 500 });
  }
}
