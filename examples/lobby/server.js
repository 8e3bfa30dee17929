// The lobby's web server. Sessions, rate limits and messages are all in Dayfly, so any number of
// these servers can run side by side.

import { randomUUID } from "node:crypto";
import { fileURLToPath } from "node:url";
import { Dayfly } from "dayfly";
import { rateLimitStore, sessionStore } from "dayfly/express";
import express from "express";
import { rateLimit } from "express-rate-limit";
import session from "express-session";
import { loginRoutes } from "./login.js";

const {
  PORT = "3000",
  ORIGIN = `http://127.0.0.1:${PORT}`,
  ISSUER = "http://127.0.0.1:4000",
  CLIENT_ID = "lobby",
  DAYFLY_URL = "http://127.0.0.1:8080",
  DAYFLY_TOKEN,
  SESSION_SECRET,
} = process.env;
if (!DAYFLY_TOKEN || !SESSION_SECRET) throw new Error("set DAYFLY_TOKEN and SESSION_SECRET, as README.md shows");

const MINUTE_MS = 60_000;
const db = new Dayfly(DAYFLY_URL, { token: DAYFLY_TOKEN });
const app = express().set("trust proxy", "loopback");

app.use(express.static(fileURLToPath(new URL("public", import.meta.url))));
app.use("/dayfly", express.static(fileURLToPath(new URL("node_modules/dayfly/src", import.meta.url))));
app.use(
  session({
    store: sessionStore(session, db),
    secret: SESSION_SECRET,
    resave: false,
    saveUninitialized: false,
    rolling: true,
    cookie: { maxAge: 30 * MINUTE_MS, sameSite: "lax", secure: "auto" },
  }),
);
app.use(await loginRoutes({ issuer: ISSUER, clientId: CLIENT_ID, origin: ORIGIN }));

app.use("/api", (request, response, next) => {
  if (request.session.user?.expiresAt > Date.now()) next();
  else response.status(401).send("Log in first.");
});

app.get("/api/me", (request, response) => {
  response.set("cache-control", "no-store").json({ ...request.session.user, database: DAYFLY_URL });
});

const messageLimit = rateLimit({
  store: rateLimitStore(db),
  limit: 3,
  windowMs: 10 * MINUTE_MS,
  keyGenerator: (request) => request.session.user.name,
  message: "You can send three messages in ten minutes.",
});

app.post("/api/messages", messageLimit, express.json({ limit: "2kb" }), async (request, response) => {
  const text = request.body?.text;
  if (typeof text !== "string" || text === "") return response.status(400).send("A message needs a text.");
  const message = { at: Date.now(), id: randomUUID(), name: request.session.user.name, text };
  // While the broker is away, the message reaches this node's users at once, and the others later.
  await db.orset("lobby/messages").add([message], { expiresIn: 3600, confirm: "best-effort" });
  response.sendStatus(204);
});

app.listen(Number(PORT), "127.0.0.1", (error) => {
  if (error) throw error;
  console.log(`The lobby is at ${ORIGIN}`);
});
