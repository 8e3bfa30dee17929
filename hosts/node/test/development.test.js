// Shared replicas, and the warnings about likely mistakes.

import assert from "node:assert/strict";
import { rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { test } from "node:test";
import { connect, connectShared, Dayfly, DayflyError, JsonNumber } from "dayfly-embedded";
import { newCluster, open, scratchDirectory } from "./databases.js";

/** A second copy of the package, as after a hot reload. */
const reloaded = createRequire(import.meta.url)("../dist/src/index.js");

test("a database needs a directory, a broker or an explicit choice of memory", async () => {
  const error = { name: "TypeError", message: /a directory.*broker.*":memory:"/ };
  await assert.rejects(connect({ env: {} }), error);
  assert.throws(() => new Dayfly({ env: { DAYFLY_BROKER: "" } }), error);
});

test("copies of the package share one replica per set of options, until it is closed", async () => {
  const options = { env: {}, storeMib: 8, data: scratchDirectory() };
  const reordered = { data: options.data, ...options, log: () => {}, onRetry: () => {} };
  const [db, same, other] = await Promise.all([
    reloaded.connectShared(options),
    connectShared(reordered),
    connectShared({ env: {}, data: ":memory:" }),
  ]);
  assert.equal(db, same);
  assert.notEqual(db, other);
  assert.equal(await db.lwwregister("k").set(new JsonNumber("1.5")), 1.5);
  await assert.rejects(db.view("none").get(), DayflyError);
  const [, next] = await Promise.all([db.close(), connectShared(options)]);
  assert.equal(await next.lwwregister("k").get(), 1.5);
  await Promise.all([next.close(), other.close()]);
});

test("a failed start is not shared with later calls", async () => {
  const options = { env: {}, logLevel: "off", data: `${scratchDirectory()}/data` };
  writeFileSync(options.data, "");
  await assert.rejects(connectShared(options), /EEXIST/);
  rmSync(options.data);
  await (await connectShared(options)).close();
});

test("open replicas that pile up cause a warning, and closed ones do not", async (t) => {
  const messages = [];
  const options = { env: {}, data: ":memory:", logLevel: "warn", log: (_, message) => messages.push(message) };
  for (let count = 0; count < 3; count++) await open(t, options);
  for (let count = 0; count < 3; count++) await (await open(t, options)).close();
  assert.deepEqual(messages, []);
  await open(t, options);
  await (await reloaded.connect(options)).close();
  assert.match(messages.join(), /^5 replicas are open.*connectShared/);
});

test("a cluster without a broker causes a warning", async (t) => {
  for (const [options, expected] of [
    [{ cluster: "shop" }, "has no broker"],
    [{ env: { DAYFLY_CLUSTER: "shop", DAYFLY_BROKER: "" } }, "has no broker"],
    [{ cluster: "shop", logLevel: "error" }, undefined],
    [newCluster(), undefined],
  ]) {
    let log = "";
    await (await open(t, { logLevel: "warn", log: (_, message) => (log += message), ...options })).close();
    assert.equal(/has no broker/.exec(log)?.[0], expected);
  }
});
