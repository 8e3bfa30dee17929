// The applications with which write-stored-adapters.js writes a fixture and stored-adapters.test.js
// reads it. They must read the fixtures of all releases, so the existing names, secrets and limits
// must not change. Adapters use their default prefixes, which are part of the stored format.

import assert from "node:assert/strict";
import { OpenFeature } from "@openfeature/server-sdk";
import { rateLimitStore, sessionStore } from "dayfly/express";
import { KeyvDayfly } from "dayfly/keyv";
import { DayflyProvider } from "dayfly/openfeature";
import express from "express";
import { rateLimit } from "express-rate-limit";
import session from "express-session";
import Keyv from "keyv5";
import { serve } from "./servers.js";

export const EXPORT = "js.jsonl";
export const MANIFEST = "js.json";
/** Keyv's values and the slots of a sliding window contain dates, which must stay in the future. */
export const LIFETIME_MS = 50 * 365 * 86_400_000;
export const LIMIT = 10;
export const ALGORITHMS = ["fixed", "sliding"];
/** An id that is too long for a key, so the adapters hash it. */
const LONG_ID = "x".repeat(2000);
/** The number of hits by id. */
export const HITS = [
  ["anna/ü", 3],
  [LONG_ID, 5],
];
/** Keyv's default namespace, and one that must be escaped. */
export const NAMESPACES = ["keyv", "shop/ü"];
export const CACHED = [
  { key: "cart", value: { pears: 2, tags: ["ripe", null] }, ttlMs: LIFETIME_MS },
  { key: "logo", value: Buffer.from([0, 255]) },
  { key: LONG_ID, value: "long" },
];
/** A value that is stored compressed, in a namespace of its own. Fixtures have it from 0.2.0 on. */
export const COMPRESSED = { namespace: "large", key: "page", value: "<li>Zoë</li>".repeat(10_000) };

/**
 * Serves an application with the pages `/login/USER`, `/visit`, `/logout` and
 * `/limited/ID`. Returns its session store, and a function that requests a page.
 */
export async function expressSite(t, db) {
  const store = sessionStore(session, db);
  const app = express();
  const keyGenerator = (req) => req.params.id;
  const limiter = rateLimit({
    store: rateLimitStore(db, { prefix: "rate-limit/" }),
    limit: LIMIT,
    windowMs: LIFETIME_MS,
    keyGenerator,
  });
  app.get("/limited/:id", limiter, (req, res) => res.json({ remaining: req.rateLimit.remaining }));
  app.use(
    session({ store, cookie: { maxAge: LIFETIME_MS }, secret: "stored", resave: false, saveUninitialized: false }),
  );
  app.get("/login/:user", (req, res) => {
    Object.assign(req.session, { user: req.params.user, visits: 0 });
    res.json({ id: req.sessionID });
  });
  app.get("/visit", (req, res) => {
    res.json(req.session.user ? { user: req.session.user, visits: ++req.session.visits } : {});
  });
  app.get("/logout", (req, res, next) => req.session.destroy((error) => (error ? next(error) : res.json({}))));
  const url = await serve(t, app);

  async function get(path, cookie = "") {
    const response = await fetch(url + path, { headers: { cookie } });
    const text = await response.text();
    if (response.status === 429) return { isLimited: true };
    assert.equal(response.status, 200, text);
    return { data: JSON.parse(text), cookie: response.headers.get("set-cookie")?.split(";")[0] ?? cookie };
  }

  return { store, get };
}

export function openLimiter(db, algorithm) {
  return db.limiter(algorithm, { limit: LIMIT, windowMs: LIFETIME_MS, algorithm });
}

export function openCache(db, namespace) {
  return new Keyv({ store: new KeyvDayfly(db), namespace, throwOnErrors: true });
}

export async function openFlags(t, db) {
  t.after(() => OpenFeature.clearProviders());
  await OpenFeature.setProviderAndWait(new DayflyProvider(db, { watch: false }));
  return OpenFeature.getClient();
}

/** Returns the users, out of a fixed sample, for whom the flag `checkout` is on. */
export async function usersWithCheckout(flags) {
  const users = [];
  for (const targetingKey of ["anna", ...Array.from({ length: 40 }, (_, number) => String(number))]) {
    if (await flags.getBooleanValue("checkout", false, { targetingKey })) users.push(targetingKey);
  }
  return users;
}
