// The Worker under test. REPLICA enables isolate replicas, and DELAY_MS delays the home.

import { shiftAlarms } from "./shifted-clock.js";
import { noteIo } from "./frozen-clock.js";
import { DurableObject, env } from "cloudflare:workers";
import { connect, DayflyHome } from "dayfly-embedded/workers";
import { clientActions, runAction } from "./actions.js";

/** What this isolate has done. Reading it does not wake the home. */
const counts = { request: 0, readLog: 0, fetch: 0, starts: 0, alarms: 0, rowsWritten: 0, rowBytesMax: 0 };
const warnings = [];
const faults = { hangingReads: 0, isDiskFull: false, isHomeDown: false, homeError: undefined, storageErrors: [] };
const memories = [];

console.warn = (text) => warnings.push(text);
WebAssembly.Instance = new Proxy(WebAssembly.Instance, {
  construct(Instance, args) {
    const instance = new Instance(...args);
    if (instance.exports.memory) memories.push(new WeakRef(instance.exports.memory));
    return instance;
  },
});

export class ObservedHome extends DayflyHome {
  constructor(ctx, env) {
    super(ctx, env);
    counts.starts++;
    shiftAlarms(ctx.storage);
    const exec = ctx.storage.sql.exec.bind(ctx.storage.sql);
    ctx.storage.sql.exec = (query, ...values) => {
      if (faults.storageErrors.length > 0) throw new Error(faults.storageErrors.shift());
      const cursor = exec(query, ...values);
      if (faults.isDiskFull && cursor.rowsWritten > 0) throw new Error("database or disk is full: SQLITE_FULL");
      counts.rowsWritten += cursor.rowsWritten;
      counts.rowBytesMax = Math.max(counts.rowBytesMax, ...values.map((it) => it.byteLength ?? 0));
      return cursor;
    };
  }

  request(call) {
    noteIo();
    return super.request(call);
  }

  readLog(url, headers) {
    noteIo();
    return super.readLog(url, headers);
  }

  fetch(request) {
    noteIo();
    return super.fetch(request);
  }

  async alarm() {
    noteIo();
    await super.alarm();
    counts.alarms++;
  }

  async inspect() {
    const { size } = this.ctx.storage.sql.exec("SELECT max(size) AS size FROM dayfly_objects").one();
    return { alarm: await this.ctx.storage.getAlarm(), objectBytesMax: size };
  }

  async empty() {
    await this.ctx.storage.deleteAll();
    await this.ctx.storage.sync();
  }

  evict() {
    this.ctx.abort("evicted");
  }
}

/** The baseline of the benchmark. */
export class PlainCounter extends DurableObject {
  read() {
    return this.ctx.storage.kv.get("n") ?? 0;
  }

  increment() {
    const value = this.read() + 1;
    this.ctx.storage.kv.put("n", value);
    return value;
  }

  incrementMany(keys) {
    const { kv } = this.ctx.storage;
    for (const key of keys) kv.put(key, (kv.get(key) ?? 0) + 1);
  }
}

function keysFrom(first, count) {
  return Array.from({ length: count }, (_, index) => `k${first + index}`);
}

async function callHome(stub, method, args) {
  counts[method]++;
  if (faults.isHomeDown) throw new Error("the home is down");
  if (faults.homeError) throw Object.assign(new Error(), faults.homeError);
  if (method === "readLog" && faults.hangingReads-- > 0) return new Promise(() => {});
  if (env.DELAY_MS) await scheduler.wait(env.DELAY_MS / 2);
  const result = await stub[method](...args);
  if (env.DELAY_MS) await scheduler.wait(env.DELAY_MS / 2);
  noteIo();
  return result;
}

const binding = {
  idFromName: (name) => env.DAYFLY.idFromName(name),
  get: (...all) =>
    new Proxy(env.DAYFLY.get(...all), {
      get:
        (stub, method) =>
        (...args) =>
          callHome(stub, method, args),
    }),
};
const db = connect(binding, { replica: env.REPLICA ?? false, basePath: env.BASE_PATH ?? undefined });
const local = connect(binding, { replica: true });

const actions = {
  ...clientActions(db),
  counts: () => counts,
  warnings: () => warnings,
  fault: (changes) => Object.assign(faults, changes),
  inspect: () => env.DAYFLY.getByName("main").inspect(),
  evict: () =>
    env.DAYFLY.getByName("main")
      .evict()
      .catch((error) => error.message),
  empty: () => env.DAYFLY.getByName("main").empty(),
  sessionToken: () => db.session.export(),
  batchWith: (options, batch) => connect(env.DAYFLY, options).batch(batch),
  getWith: (options, key) => connect(env.DAYFLY, options).gcounter(key).get(),
  hitUrgently: async () => (await db.limiter("urgent", { limit: 100, windowMs: 60_000 }).hit("anna")).allowed,
  getLocally: (key) => local.gcounter(key).get(),
  plain: (method) => env.COUNTER.getByName("n")[method](),
  /** Sends `count` increments of different keys in one call. */
  incrementMany: (count, first) =>
    db.batch(keysFrom(first, count).map((key) => ({ type: "gcounter", key, increment: 1 }))),
  plainMany: (count, first) => env.COUNTER.getByName("n").incrementMany(keysFrom(first, count)),
  /** Passes on a request as a browser sends it to a public host name. */
  async fromPage(url, init) {
    return (await db.fetch(new Request(url, init))).status;
  },
  wasmBytes() {
    // A released instance can survive one collection.
    globalThis.gc();
    globalThis.gc();
    return memories.reduce((sum, memory) => sum + (memory.deref()?.buffer.byteLength ?? 0), 0);
  },
};

export default {
  fetch(request) {
    noteIo();
    return new URL(request.url).pathname.startsWith("/run/") ? runAction(actions, request) : db.fetch(request);
  },
};
