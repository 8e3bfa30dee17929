// The examples run in a copy, with the client installed as a package.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { cp, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { after, test } from "node:test";
import { promisify } from "node:util";
import { Dayfly } from "../../clients/js/src/index.js";
import { clusterName, eventually, nodes, setting, start, up } from "../../clients/js/test/servers.js";
import { ROOT } from "./browser.js";

const cwd = await mkdtemp(join(tmpdir(), "dayfly-examples-"));
after(() => rm(cwd, { recursive: true }));
const run = async (program, args, env) => (await promisify(execFile)(program, args, { cwd, env })).stdout.trim();
const node = process.execPath;
await cp(`${ROOT}/examples`, cwd, { recursive: true, filter: (path) => !/(node_modules|-lock.json)$/.test(path) });
await run("npm", ["install", "--offline", "--no-audit", "--install-links", `dayfly@file:${ROOT}/clients/js`]);

test("the cart keeps what was added during the checkout", async (t) => {
  const { url } = await up(t);
  const output = await run(node, ["cart/cart.js", `${url}/replicas/local-1`, `${url}/replicas/local-2`]);
  assert.equal(output, "paid: 3 apples\nleft: 2 apples, 4 pears");
});

test("the scoreboard follows the best three", async (t) => {
  const env = { ...process.env, DAYFLY_URL: (await up(t)).url };
  const script = "scoreboard/scoreboard.js";
  const board = await start(t, node, [script], { cwd, env, ready: /top: no scores yet/ });
  for (const result of ["anna 30", "ben 10", "anna 5", "cleo 20", "dan 40"])
    await run(node, [script, ...result.split(" ")], env);
  await eventually(() => assert.match(board.output, /top: dan 40, anna 30, cleo 20\n$/));
});

test("the feature flag reaches a running service", async (t) => {
  const env = { ...process.env, DAYFLY_URL: (await up(t)).url };
  const [python, script] = [setting("DAYFLY_TEST_PYTHON"), "watch-flag/flag.py"];
  const service = await start(t, python, [script, "follow"], { cwd, env, ready: /is off/ });
  for (const state of ["on", "off"]) {
    await run(python, [script, state], env);
    await eventually(() => assert.match(service.output, new RegExp(`is ${state}\n$`)));
  }
});

test("advertisements are withdrawn at their bound, at three nodes", async (t) => {
  const urls = (await nodes(t, 3)).map(({ url }) => url);
  const shown = async (variant) =>
    (await run(node, [`advertisements/${variant}.js`, ...urls])).match(/\d+/g).map(Number);
  const counts = await shown("lasp");
  assert.deepEqual(
    counts.map((count) => Math.min(count, 10)),
    [10, 10, 10, 0],
  );
  assert.deepEqual(await shown("bounded"), [10, 10, 10, 0]);
});

test("Lambda and Spin share a counter", async (t) => {
  const [broker, cluster] = [setting("DAYFLY_TEST_BROKER"), clusterName()];
  // On SIGINT a platform also stops the processes that it has started.
  const platform = (name, args, options) =>
    start(t, join(dirname(setting("DAYFLY")), name), args, { stop: "SIGINT", ...options });
  const lambda = await platform(
    "lambda-platform",
    ["--broker", broker, "--cluster", cluster, "--listen", "127.0.0.1:0"],
    {
      env: { ...process.env, DAYFLY_BOOTSTRAP: join(setting("DAYFLY_TEST_LAMBDA"), "bootstrap") },
      ready: /is at (\S+);/,
    },
  );
  const variables = [`broker=${broker}`, `broker_address=${new URL(broker).host}`, `cluster=${cluster}`];
  const spin = await platform("spin-emulator", [
    `--from=${setting("DAYFLY_SPIN_PACKAGE")}`,
    `--compiled=${ROOT}/target/spin/compiled`,
    ...variables.map((variable) => `--variable=${variable}`),
    "--variable=allow_anonymous=true",
  ]);
  spin.url = `http://${spin.url}`;
  assert.equal(await run(node, ["shared-counter/counter.js", lambda.url, spin.url]), "Lambda reads 10, Spin reads 10");

  for (const [name, { url }] of Object.entries({ lambda, spin })) {
    await t.test(`a watch on ${name} goes on after an event`, async () => {
      const counter = new Dayfly(url).gcounter(name);
      for await (const value of counter.watch()) {
        if (value === 2) break;
        await counter.increment(1, { idempotencyKey: `${name} ${value}` });
      }
    });
  }
});
