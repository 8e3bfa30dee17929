// A response that a route has sent stays as it was, although its session is saved first.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Dayfly } from "dayfly";
import { sessionStore } from "dayfly/express";
import express from "express";
import session from "express-session";
import { LONG_TIMEOUTS } from "./partition.js";
import { serve, up } from "./servers.js";

/** What a route may do after it has responded. */
const LATER = {
  status: (response) => response.status(200),
  send: (response) => response.status(200).send("ok"),
  redirect: (response) => response.redirect("/admin"),
  header: (response) => response.removeHeader("location"),
  head: (response) => response.writeHead(200),
  write: (response) => response.write("more"),
  fail: () => assert.fail("the audit log is full"),
};

test("later code cannot change a response", async (t) => {
  const db = new Dayfly((await up(t, "--replicas", "1")).url, LONG_TIMEOUTS);
  const app = express().set("env", "test");
  app.use(session({ store: sessionStore(session, db), secret: "test", resave: false, saveUninitialized: false }));
  app.get("/:later", (request, response) => {
    request.session.returnTo = "/admin";
    response.status(303).location("/login").send("log in");
    LATER[request.params.later](response);
  });
  const url = await serve(t, app);
  for (const later of Object.keys(LATER)) {
    const response = await fetch(`${url}/${later}`, { redirect: "manual", headers: { connection: "close" } });
    const { status, headers } = response;
    assert.deepEqual([status, headers.get("location"), await response.text()], [303, "/login", "log in"], later);
    assert.ok(headers.has("set-cookie"));
  }
});
