// The clients at the Spin application, in the emulator and, if DAYFLY_SPIN names one, in a real Spin.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { cp, mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { Dayfly } from "../../clients/js/src/index.js";
import { Sessions } from "../../clients/js/src/sessions.js";
import { link } from "../../clients/js/test/link.js";
import { clusterName, eventually, freePort, setting, start, TEST_TIMEOUT_MS } from "../../clients/js/test/servers.js";
import { ROOT } from "./browser.js";

const SPIN = process.env.DAYFLY_SPIN;
const NEEDS_SPIN = { skip: !SPIN && "no spin: set DAYFLY_SPIN" };
const BROKER = setting("DAYFLY_TEST_BROKER");
const PACKAGE = setting("DAYFLY_SPIN_PACKAGE");
const TIMEOUTS = { deadlineMs: TEST_TIMEOUT_MS, timeoutMs: TEST_TIMEOUT_MS };
const LIMIT = { limit: 2, windowMs: 3_600_000 };
/** Spin drops an instance after one idle second. */
const IDLE_MS = 1500;
const PYTHON = `
import sys
from dayfly import Client
with Client(sys.argv[1], deadline=90, timeout=90) as db:
    print(db.gcounter("visits").get(), db.limiter("api", limit=2, window=3600).hit("ben").remaining)
`;
const run = promisify(execFile);

async function scratch(t) {
  const directory = await mkdtemp(join(tmpdir(), "dayfly-spin-"));
  t.after(() => rm(directory, { recursive: true, force: true }));
  return directory;
}

async function packageForSpin() {
  return (await run(SPIN, ["--version"])).stdout.includes(" 4.0") ? `${PACKAGE}-4.0` : PACKAGE;
}

function variables(broker) {
  const all = { broker, broker_address: new URL(broker).host, cluster: clusterName(), allow_anonymous: true };
  return Object.entries(all).map((variable) => `--variable=${variable.join("=")}`);
}

const emulator = {
  package: () => PACKAGE,
  async up(t, directory, broker) {
    const program = join(dirname(setting("DAYFLY")), "spin-emulator");
    const args = [`--from=${directory}`, `--compiled=${dirname(PACKAGE)}/compiled`, "--drop-background-work"];
    return `http://${(await start(t, program, [...args, ...variables(broker)], { stop: "SIGINT" })).url}`;
  },
};

const realSpin = {
  package: packageForSpin,
  async up(t, directory, broker) {
    const args = [
      "up",
      `--from=${directory}/spin.toml`,
      `--listen=127.0.0.1:${await freePort()}`,
      ...variables(broker),
    ];
    return (await start(t, SPIN, args, { stop: "SIGINT", ready: /Serving (\S+)\n/ })).url;
  },
};

for (const [name, platform, options] of [
  ["the emulator", emulator, {}],
  ["a real Spin", realSpin, NEEDS_SPIN],
]) {
  async function application(t, route = "/...") {
    const [directory, proxy] = [await scratch(t), await link(t, BROKER)];
    await cp(await platform.package(), directory, { recursive: true });
    const manifest = await readFile(`${directory}/spin.toml`, "utf8");
    await writeFile(`${directory}/spin.toml`, manifest.replace(/^route = .*$/m, `route = "${route}"`));
    return { url: await platform.up(t, directory, proxy.url), proxy };
  }

  describe(`on ${name}`, () => {
    test("new instances serve both clients in a broker outage", options, async (t) => {
      const { url, proxy } = await application(t);
      const db = new Dayfly(url, TIMEOUTS);
      const [sessions, limiter] = [new Sessions(db, { outage: "existing" }), db.limiter("api", LIMIT)];
      await db.gcounter("visits").increment(3);
      const id = await sessions.create({ user: "anna" });
      const first = (await db.status()).name;
      proxy.cut();
      // From 4.1 on, Spin's idle time begins only once the replica has shut down.
      for (let pauseMs = IDLE_MS; (await db.status()).name === first; pauseMs *= 2) {
        assert.ok(pauseMs < TEST_TIMEOUT_MS / 2, "the idle instance keeps running");
        await sleep(pauseMs);
      }
      assert.deepEqual([await db.gcounter("visits").get(), await sessions.get(id)], [3, { user: "anna" }]);
      for (const remaining of [1, 0]) {
        assert.equal((await limiter.hit("anna")).remaining, remaining);
        await sleep(IDLE_MS);
      }
      assert.equal((await run(setting("DAYFLY_TEST_PYTHON"), ["-c", PYTHON, url])).stdout, "3 1\n");
    });

    test("a logout in a broker outage is final at every instance", options, async (t) => {
      const { url, proxy } = await application(t);
      const users = Array.from({ length: 40 }, () => new Sessions(new Dayfly(url, TIMEOUTS), { outage: "existing" }));
      // A new instance whose connection is slow to open rejects logins, as in an outage.
      const ids = await Promise.all(users.map((sessions) => eventually(() => sessions.create({}))));
      proxy.cut();
      const logOut = async (sessions, index) => {
        await sessions.destroy(ids[index]);
        for (let page = 0; page < 3; page++) assert.equal(await sessions.get(ids[index]), null);
      };
      await Promise.all(users.map(logOut));
    });

    test("writes count once while the connections drop", options, async (t) => {
      const { url, proxy } = await application(t);
      const counter = new Dayfly(url, { ...TIMEOUTS, grouping: false }).gcounter("visits");
      const write = async (_, writer) => {
        for (let count = 0; count < 12; count++) {
          if (writer === 0 && count % 4 === 3) {
            proxy.cut();
            proxy.restore();
          }
          await Promise.all([counter.increment(1), fetch(`${url}/healthz`).then((it) => assert.equal(it.status, 200))]);
        }
      };
      await Promise.all(Array.from({ length: 8 }, write));
      await eventually(async () => assert.equal(await counter.get(), 96));
    });

    test("the API works under a route's prefix", options, async (t) => {
      const { url } = await application(t, "/db/...");
      assert.equal(await new Dayfly(`${url}/db`, TIMEOUTS).gcounter("a/b").increment(3), 3);
      const forged = { headers: { "spin-path-info": "/healthz" } };
      assert.equal((await fetch(`${url}/db/other/healthz`, forged)).status, 404);
      for (const path of ["/healthz", "/readyz"]) assert.equal((await fetch(`${url}/db${path}`)).status, 200);
    });

    test("a route within the API exposes only its own paths", options, async (t) => {
      const { url } = await application(t, "/v1/data/...");
      assert.equal(await new Dayfly(url, TIMEOUTS).gcounter("n").increment(3), 3);
      assert.equal((await (await fetch(`${url}/v1/data/v1/status`)).json()).error.code, "unknown_type");
    });
  });
}

test("the example reaches its private Dayfly", NEEDS_SPIN, async (t) => {
  const root = await scratch(t);
  const [cwd, filter] = [`${root}/examples/spin-app`, (path) => !/(node_modules|-lock.json|dist|\.spin)$/.test(path)];
  for (const path of ["examples/spin-app", "clients/js"])
    await cp(`${ROOT}/${path}`, `${root}/${path}`, { recursive: true, filter });
  await cp(await packageForSpin(), `${cwd}/dayfly`, { recursive: true });
  await run("npm", ["install", "--no-audit", "--no-fund"], { cwd });
  await run("npm", ["run", "build"], { cwd });
  const url = await realSpin.up(t, cwd, BROKER);
  for (const [index, path] of ["/", "/v1/status", "/", "/", "/"].entries())
    assert.equal(await (await fetch(url + path)).text(), `visit ${index + 1}\n`);
  for (const headers of [{}, { "spin-client-addr": "192.0.2.1:1" }])
    assert.equal((await fetch(url, { headers })).status, 429);
});
