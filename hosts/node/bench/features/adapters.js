// The jobs that are the same with either database, given its adapter for a library.

import assert from "node:assert/strict";
import { once } from "node:events";
import { get } from "node:http";
import { OpenFeature } from "@openfeature/server-sdk";
import express from "express";
import { rateLimit } from "express-rate-limit";
import session from "express-session";
import Keyv from "keyv";
import { anyItem, anyKey, HOUR_MS, randomBelow, range, record, WRITTEN } from "./cases.js";

/** With fewer users, most pages would need no renewal of their session. */
const LOGINS = 5000;

export function cacheJobs(store) {
  const cache = new Keyv({ store, throwOnErrors: true });
  const setting = ({ bytes }) => {
    const [value, keys] = [record(bytes), { name: `c${bytes}`, count: 50 }];
    return { keys, set: (key = anyKey(keys)) => cache.set(key, value, HOUR_MS) };
  };
  return {
    cacheSet: (job) => setting(job).set,
    async cacheGet(job) {
      const { keys, set } = setting(job);
      for (const at of range(keys.count)) await set(`${keys.name}/${at}`);
      return async () => assert.ok(await cache.get(anyKey(keys)));
    },
  };
}

export async function flagJob(provider, data) {
  await OpenFeature.setProviderAndWait(provider);
  const flags = OpenFeature.getClient();
  return async () => assert.ok(await flags.getBooleanValue(data.name, false, { targetingKey: anyItem(data) }));
}

/** Serves a page that needs a session and a rate limit, and returns a call that requests it. */
export async function pageJob(sessions, hits) {
  const app = express();
  const cookie = { maxAge: HOUR_MS };
  app.use(rateLimit({ store: hits, windowMs: HOUR_MS, limit: 1e9, keyGenerator: () => anyKey(WRITTEN) }));
  app.use(session({ store: sessions, secret: "made-up", resave: false, saveUninitialized: false, cookie }));
  app.get("/login", (request, response) => response.send((request.session.user = "anna")));
  app.get("/", (request, response) => response.sendStatus(request.session.user ? 200 : 401));
  const server = app.listen(0, "127.0.0.1");
  await once(server, "listening");
  const visit = async (path, headers) => {
    const [response] = await once(get({ host: "127.0.0.1", port: server.address().port, path, headers }), "response");
    await once(response.resume(), "end");
    assert.equal(response.statusCode, 200);
    return response.headers["set-cookie"]?.[0].split(";")[0];
  };
  const cookies = [];
  while (cookies.length < LOGINS) cookies.push(...(await Promise.all(range(50).map(() => visit("/login")))));
  return () => visit("/", { cookie: cookies[randomBelow(LOGINS)] });
}

/** Returns a call that writes a number, and ends when `arrivals` has emitted that number. */
export function watchJob(write, arrivals) {
  let number = 0;
  return () => Promise.all([once(arrivals, String(++number)), write(number)]);
}
