// Compares what an application gets from the client and from an embedded replica with what it gets
// from ioredis: single calls, hits from separate HTTP requests, and the pages of an Express site.
// `cargo xtask bench embedded/calls` runs it.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { RedisStore as RedisSessions } from "connect-redis";
import { connect } from "dayfly-embedded";
import express from "express";
import { rateLimit } from "express-rate-limit";
import session from "express-session";
import { RedisStore as RedisHits } from "rate-limit-redis";
import { rateLimitStore, sessionStore } from "../../../clients/js/src/express.js";
import { Dayfly } from "../../../clients/js/src/index.js";
import { clusterName, nodes, serve, setting } from "../../../clients/js/test/servers.js";
import { startRedis } from "./redis.js";

const KEYS = 10_000;
/** With fewer users, most pages would need no renewal of their session. */
const LOGINS = 5000;
const RANDOM_USER = `request = function() return wrk.format(nil, nil, {Cookie = cookies[math.random(#cookies)]}) end`;
const CALLERS = [1, 64];
const WINDOW_MS = 600_000;
const ROUNDS = process.argv.includes("--quick") ? 1 : 5;
const HIT = `local n = redis.call('incr', KEYS[1]); if n == 1 then redis.call('pexpire', KEYS[1], ${WINDOW_MS}) end; return n`;

const directory = mkdtempSync(join(tmpdir(), "dayfly-bench-"));
/** @type {(() => unknown)[]} */
const stops = [() => rmSync(directory, { recursive: true })];
const scope = { after: (/** @type {() => unknown} */ stop) => stops.push(stop) };
const key = () => `k${Math.floor(Math.random() * KEYS)}`;

/** Returns the calls a second, and this process's CPU time per call in microseconds. */
async function measureCalls(/** @type {() => Promise<unknown>} */ call, /** @type {number} */ callers) {
  const [began, before] = [performance.now(), process.cpuUsage()];
  let calls = 0;
  const loop = async () => {
    for (; performance.now() < began + 1000; calls++) await call();
  };
  await Promise.all(Array.from({ length: callers }, loop));
  const { user, system } = process.cpuUsage(before);
  return { rate: (calls / (performance.now() - began)) * 1000, cpu: (user + system) / calls };
}

/** Serves a page that needs a session and a rate limit, and returns a function that measures it. */
async function site(/** @type {any} */ sessions, /** @type {any} */ hits) {
  const app = express();
  const cookie = { maxAge: WINDOW_MS };
  app.use(rateLimit({ store: hits, windowMs: WINDOW_MS, limit: 1e9, keyGenerator: key }));
  app.use(session({ store: sessions, secret: "made-up", resave: false, saveUninitialized: false, cookie }));
  app.get("/login", (request, response) => response.send((request.session.user = "anna")));
  app.get("/", (request, response) => response.sendStatus(request.session.user ? 200 : 401));
  const url = await serve(scope, app);
  const logIn = async () => (await fetch(`${url}/login`)).headers.getSetCookie()[0].split(";")[0];
  const cookies = [];
  while (cookies.length < LOGINS) cookies.push(...(await Promise.all(Array.from({ length: 50 }, logIn))));
  const script = join(directory, `${new URL(url).port}.lua`);
  writeFileSync(script, `local cookies = {${cookies.map((cookie) => `"${cookie}"`)}}\n${RANDOM_USER}`);
  return ofRequests(url, `--script=${script}`);
}

/** Makes each call in a separate HTTP request, as a server does. */
async function served(/** @type {() => Promise<unknown>} */ call) {
  return ofRequests(await serve(scope, (_, response) => call().then(() => response.end())));
}

/** Returns a function that measures a server in this process with `wrk`. */
function ofRequests(/** @type {string} */ url, /** @type {string[]} */ ...flags) {
  return async (/** @type {number} */ callers) => {
    const before = process.cpuUsage();
    const { stdout } = await promisify(execFile)("wrk", ["-t1", `-c${callers}`, "-d1s", ...flags, url]);
    assert.doesNotMatch(stdout, /Non-2xx/);
    const [{ user, system }, pages] = [process.cpuUsage(before), Number(/(\d+) requests in/.exec(stdout)?.[1])];
    return { rate: Number(/Requests\/sec:\s*([\d.]+)/.exec(stdout)?.[1]), cpu: (user + system) / pages };
  };
}

/** @type {(call: () => Promise<unknown>) => (callers: number) => Promise<{rate: number, cpu: number}>} */
const ofCalls = (call) => (callers) => measureCalls(call, callers);

async function redisCases() {
  const { redis, stop } = await startRedis("--appendonly", "yes", "--dir", directory);
  stops.push(stop);
  const hit = await redis.script("LOAD", HIT);
  const hits = new RedisHits({ sendCommand: (command, ...rest) => redis.call(command, ...rest) });
  return {
    increment: ofCalls(() => redis.incr(key())),
    "rate-limit hit": ofCalls(() => redis.evalsha(hit, 1, `hits/${key()}`)),
    "rate-limited request": await served(() => redis.evalsha(hit, 1, `hits/${key()}`)),
    read: ofCalls(() => redis.get(key())),
    "Express page": await site(new RedisSessions({ client: redis }), hits),
  };
}

async function dayflyCases(/** @type {Dayfly} */ db) {
  const limiter = db.limiter("hits", { limit: 1e9, windowMs: WINDOW_MS });
  return {
    increment: ofCalls(() => db.gcounter(key()).increment()),
    "rate-limit hit": ofCalls(() => limiter.hit(key())),
    "rate-limited request": await served(() => limiter.hit(key())),
    read: ofCalls(() => db.gcounter(key()).get()),
    "Express page": await site(sessionStore(session, db), rateLimitStore(db)),
  };
}

const embedded = await connect({
  broker: setting("DAYFLY_TEST_BROKER"),
  cluster: clusterName(),
  logLevel: "error",
  env: {},
});
stops.push(() => embedded.close());
const subjects = {
  ioredis: await redisCases(),
  client: await dayflyCases(new Dayfly((await nodes(scope, 1))[0].url)),
  embedded: await dayflyCases(embedded),
};
const rows = Object.keys(subjects.ioredis).flatMap((call) =>
  Object.entries(subjects).map(([name, cases]) => ({
    name,
    call,
    measure: cases[call],
    samples: CALLERS.map(() => []),
  })),
);
// The cases alternate, so that other load on the machine affects them alike. Round 0 warms up.
for (let round = 0; round <= ROUNDS; round++) {
  for (const [at, callers] of CALLERS.entries()) {
    for (const { measure, samples } of rows) samples[at][Math.max(0, round - 1)] = await measure(callers);
  }
}

const median = (samples, figure) => samples.map((it) => it[figure]).sort((a, b) => a - b)[samples.length >> 1];
const whole = (/** @type {number} */ value) => Math.round(value).toLocaleString("en-US");
console.log("| calls a second | 1 caller | 64 callers | relative to ioredis | CPU time |\n|---|---|---|---|---|");
for (const { name, call, samples } of rows) {
  const [one, many] = samples.map((it) => median(it, "rate"));
  const ratio = many / median(rows.find((it) => it.call === call).samples[1], "rate");
  const cpu = whole(median(samples[1], "cpu"));
  console.log(`| ${call}, ${name} | ${whole(one)} | ${whole(many)} | ${ratio.toFixed(2)} | ${cpu} µs |`);
}
// The last pages may still be renewing their sessions.
await sleep(500);
for (const stop of stops.reverse()) await stop();
