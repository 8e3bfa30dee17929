// Runs examples/lobby on two servers under steady load, while its broker fails.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { createHmac } from "node:crypto";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { dirname } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { sessionStore } from "../../clients/js/src/express.js";
import { Dayfly } from "../../clients/js/src/index.js";
import { link } from "../../clients/js/test/link.js";
import {
  clusterName,
  dayfly,
  eventually,
  freePort,
  setting,
  start,
  TEST_TIMEOUT_MS,
} from "../../clients/js/test/servers.js";
import { installLobby } from "./lobby.js";

const SECRET = "made-up secret";
/** On a busy machine, Express may close an idle connection just as `fetch` reuses it. */
const NO_REUSE = { connection: "close" };
const OUTAGE_MS = 60_000;
const VIEW_EVERY_MS = 50;
/** One in this many page views also logs a new user in and sends a message. */
const VIEWS_PER_MESSAGE = 10;

/** Waits until no other test uses the three-node broker, and keeps it until this test finishes. */
async function lock(t, control) {
  const holder = spawn("flock", [control, "sh", "-c", "echo locked; cat"]);
  t.after(() => holder.stdin.end());
  await once(holder.stdout, "data");
}

/** Stores the session that a login would, also during the outage, and returns its cookie. */
async function logIn(db, name) {
  const cookie = { originalMaxAge: 1_800_000, expires: new Date(Date.now() + 1_800_000) };
  await sessionStore({ Store: class {} }, db, { outage: "accept" }).set(name, {
    cookie,
    user: { name, expiresAt: Date.now() + 1_800_000 },
  });
  const signature = createHmac("sha256", SECRET).update(name).digest("base64").replace(/=+$/, "");
  return `connect.sid=${encodeURIComponent(`s:${name}.${signature}`)}`;
}

test("the lobby serves every page through a broker outage and the kill of a broker node", async (t) => {
  const cwd = await installLobby(t);
  const [control] = setting("DAYFLY_TEST_RABBITMQ_NODES").split(":");
  await lock(t, control);
  const links = await Promise.all(
    setting("DAYFLY_TEST_BROKER_NODES")
      .split(",")
      .map((url) => link(t, url)),
  );
  const env = { ISSUER: `http://127.0.0.1:${await freePort()}`, DAYFLY_TOKEN: "unused", SESSION_SECRET: SECRET };
  const startScript = (script, more) =>
    start(t, process.execPath, [script], { cwd, env: { ...env, ...more }, ready: /is at (\S+)/ });
  await startScript("provider.js");
  const command = ["node", "--cluster", clusterName(), "--broker-log", "--broker", links.map(({ url }) => url).join()];
  const servers = [];
  while (servers.length < 2) {
    const node = await dayfly(t, command);
    const { url } = await startScript("server.js", { PORT: await freePort(), DAYFLY_URL: node.url });
    const db = new Dayfly(node.url, { deadlineMs: TEST_TIMEOUT_MS });
    servers.push({ url, db, cookie: await logIn(db, `reader${servers.length}`) });
  }

  const [failures, sent, requests] = [[], [], []];
  async function visit(number) {
    const { url, db, cookie } = servers[Math.floor(number / VIEWS_PER_MESSAGE + number) % 2];
    const page = await fetch(`${url}/api/me`, { headers: { ...NO_REUSE, cookie } });
    assert.match(await page.text(), /"name":"reader/);
    if (number % VIEWS_PER_MESSAGE > 0) return;
    const headers = { ...NO_REUSE, cookie: await logIn(db, `writer${number}`), "content-type": "application/json" };
    const posted = await fetch(`${url}/api/messages`, { method: "POST", headers, body: `{"text":"${number}"}` });
    assert.equal(posted.status, 204, await posted.text());
    sent.push(`${number}`);
  }
  const load = setInterval(() => requests.push(visit(requests.length).catch((it) => failures.push(it))), VIEW_EVERY_MS);
  t.after(() => clearInterval(load));
  const confirmsWrites = () => Promise.all(servers.map(({ db }) => db.gcounter("probe").increment(1)));

  await confirmsWrites();
  links.forEach((it) => it.cut());
  await sleep(OUTAGE_MS);
  links.forEach((it) => it.restore());
  await confirmsWrites();
  process.kill(Number(await readFile(`${dirname(control)}/pid`, "utf8")), "SIGKILL");
  await confirmsWrites();
  await eventually(() => promisify(execFile)(control, ["await_startup"]));
  clearInterval(load);
  await Promise.all(requests);

  t.diagnostic(`${requests.length} page views and ${sent.length} messages, of which ${failures.length} failed`);
  assert.deepEqual(failures.slice(0, 3), []);
  assert.ok(sent.length > 10);
  for (const { db } of servers) {
    await eventually(async () => {
      const messages = await db.orset("lobby/messages").get();
      assert.deepEqual(messages.map(({ text }) => text).sort(), sent.sort());
      assert.equal(await db.count({ prefix: "session/writer", type: "dwflag" }), sent.length);
    });
  }
});
