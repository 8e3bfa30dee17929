import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { OpenFeature, ProviderEvents } from "@openfeature/server-sdk";
import { Dayfly } from "dayfly";
import { DayflyProvider } from "dayfly/openfeature";
import { LONG_TIMEOUTS } from "./partition.js";
import { eventually, makeToken, serve, TOKEN_KEYS, up } from "./servers.js";

const CASES = JSON.parse(readFileSync(new URL("../../../tests/fixtures/flags.json", import.meta.url), "utf8"));
const KINDS = { boolean: "Boolean", string: "String", number: "Number", object: "Object" };

test("the OpenFeature provider", async (t) => {
  const server = await up(t, "--replicas", "1");
  const db = new Dayfly(server.url, { ...LONG_TIMEOUTS, exactNumbers: true });
  t.after(() => OpenFeature.close());
  async function use(options) {
    await OpenFeature.setProviderAndWait(new DayflyProvider(db, options));
    return OpenFeature.getClient();
  }

  await t.test("evaluates the cases that the Python provider does", async () => {
    const flags = await use({ watch: false });
    assert(CASES.length > 0);
    for (const { flag, stored, targetingKey, value = "fallback", reason = "ERROR", error } of CASES) {
      await db.lwwregister(`flags/${flag}`).set(stored);
      const result = await flags[`get${KINDS[typeof value]}Details`](flag, "fallback", { targetingKey });
      assert.deepEqual([stored, result.value, result.reason, result.errorCode], [stored, value, reason, error]);
    }
  });

  await t.test("resolves flag keys, and names each failure", async () => {
    const flags = await use();
    for (const type of ["ewflag", "dwflag"]) {
      await db[type](`flags/${type}`).enable();
      assert.equal(await flags.getBooleanValue(type, false), true);
      await db[type](`flags/${type}`).disable();
      assert.equal(await flags.getBooleanValue(type, true), false);
    }
    assert.equal((await flags.getStringDetails("dwflag", "")).errorCode, "TYPE_MISMATCH");
    assert.equal((await flags.getStringDetails("absent", "")).errorCode, "FLAG_NOT_FOUND");
    assert.equal((await flags.getBooleanDetails("dwflag", true, { targetingKey: 0.5 })).errorCode, "INVALID_CONTEXT");
    const rollout = [{ percent: 100, value: "all" }];
    await db.lwwregister("flags/ids").set({ value: "off", overrides: { 0: "zero" }, rollout });
    const results = await Promise.all(
      [0, 1n, undefined].map((it) => flags.getStringDetails("ids", "", { targetingKey: it })),
    );
    assert.deepEqual(
      results.map((it) => `${it.value} ${it.variant}`),
      ["zero override", "all rollout-1", "off default"],
    );
    assert.throws(() => new DayflyProvider(server.url), /needs a client/);
  });

  await t.test("parses a definition once, and shares no object with its callers", async (t) => {
    await db.lwwregister("parsed/theme").set({ value: { colors: ["teal"] }, overrides: { anna: {} } });
    const flags = await use({ prefix: "parsed/" });
    (await flags.getObjectValue("theme", {})).colors.push("changed");
    const parse = t.mock.method(JSON, "parse");
    assert.deepEqual(await flags.getObjectValue("theme", {}), { colors: ["teal"] });
    const definitions = parse.mock.calls.filter((call) => call.arguments[0].startsWith('{"lwwregister"'));
    assert.equal(definitions.length, 0);
  });

  for (const watch of [true, false]) {
    await t.test(`warns once about keys that disagree, with watch: ${watch}`, async (t) => {
      const [warn, prefix] = [t.mock.method(console, "warn", () => {}), `twins-${watch}/`];
      const flags = await use({ watch, prefix });
      await db.dwflag(`${prefix}sale`).enable();
      await db.ewflag(`${prefix}sale`).disable();
      for (const fallback of [true, false]) {
        assert.deepEqual([await flags.getBooleanValue("sale", fallback), warn.mock.callCount()], [false, 1]);
      }
      assert.match(warn.mock.calls[0].arguments[0], /ewflag and dwflag/);
    });
  }

  await t.test("evaluates at once without a watch", async () => {
    await db.lwwregister("flags/early").set(true);
    OpenFeature.setProvider(new DayflyProvider(db, { watch: false }));
    assert.equal(await OpenFeature.getClient().getBooleanValue("early", false), true);
  });

  for (const count of [1, 1001]) {
    await t.test(`reports only what changes beside ${count} other flags`, async () => {
      const [prefix, changes] = [`${count}/`, []];
      await db.batch(Array.from({ length: count }, (_, n) => ({ type: "ewflag", key: prefix + n, enable: true })));
      (await use({ prefix })).addHandler(ProviderEvents.ConfigurationChanged, (it) => changes.push(it.flagsChanged));
      await db.batch([
        { type: "ewflag", key: `${prefix}0`, delete: true },
        { type: "lwwregister", key: `${prefix}new`, set: 1 },
      ]);
      await eventually(() => assert.deepEqual(changes.flat().sort(), ["0", "new"]));
    });
  }

  await t.test("warns and polls if the watch is rejected, without the application's session", async (t) => {
    const [warn, tokens, changes] = [t.mock.method(console, "warn", () => {}), new Set(), []];
    async function rejecting(url, init) {
      tokens.add(init.headers["dayfly-after"]);
      if (!init.headers.accept?.includes("event-stream")) return fetch(url, init);
      await db.ewflag("polled/a").enable();
      return Response.json({ error: { code: "forbidden", message: "no watch right" } }, { status: 403 });
    }
    const client = new Dayfly(server.url, { ...LONG_TIMEOUTS, fetch: rejecting, session: db.session.export() });
    const provider = new DayflyProvider(client, { prefix: "polled/" });
    t.after(() => provider.onClose());
    provider.events.addHandler(ProviderEvents.ConfigurationChanged, (it) => changes.push(it.flagsChanged));
    await provider.initialize();
    assert.deepEqual([...tokens], [undefined]);
    await eventually(() => assert.deepEqual(changes, [["a"]]));
    assert.deepEqual([warn.mock.callCount(), [...tokens]], [1, [undefined]]);
  });

  await t.test("evaluates from its watch, but never hides an own write", async (t) => {
    const counted = t.mock.fn(fetch);
    const client = new Dayfly(server.url, { ...LONG_TIMEOUTS, fetch: counted });
    await OpenFeature.setProviderAndWait(new DayflyProvider(client, { prefix: "live/" }));
    const flags = OpenFeature.getClient();
    for (let value = 0; value < 20; value++) {
      await client.lwwregister("live/n").set(value);
      assert.equal(await flags.getNumberValue("n", -1), value);
    }
    await eventually(async () => {
      await client.gcounter("unrelated").increment();
      counted.mock.resetCalls();
      assert.deepEqual([await flags.getNumberValue("n", -1), counted.mock.callCount()], [19, 0]);
    });
  });

  await t.test("keeps the last values while the database is down, and reports its state", async (t) => {
    await db.lwwregister("flags/payments").set(false);
    const [watching, reading] = await Promise.all(
      [true, false].map(async (watch) => {
        await OpenFeature.setProviderAndWait(`${watch}`, new DayflyProvider(db, { watch, deadlineMs: 2000 }));
        return OpenFeature.getClient(`${watch}`);
      }),
    );
    assert.equal(await reading.getBooleanValue("payments", true), false);
    await server.kill();
    await eventually(() => assert.equal(watching.providerStatus, "STALE"));
    for (const flags of [watching, reading]) {
      const { value, reason } = await flags.getBooleanDetails("payments", true);
      assert.deepEqual([value, reason, flags.providerStatus], [false, "STALE", "STALE"]);
      assert.equal((await flags.getNumberDetails("any", 3)).errorCode, "GENERAL");
    }
    await assert.rejects(OpenFeature.setProviderAndWait("late", new DayflyProvider(db, { deadlineMs: 2000 })));
    const late = OpenFeature.getClient("late");
    assert.equal(late.providerStatus, "ERROR");
    await up(t, "--replicas", "1", "--listen", new URL(server.url).host);
    await eventually(() => assert.deepEqual([watching.providerStatus, late.providerStatus], ["READY", "READY"]));
    await OpenFeature.close();
  });
});

test("a provider that the server rejects", async (t) => {
  const { url } = await up(t, "--replicas", "1", "--token-keys", TOKEN_KEYS);
  const valid = makeToken("--may", "read,write,watch");
  await new Dayfly(url, { ...LONG_TIMEOUTS, token: valid }).lwwregister("flags/sale").set(true);
  t.mock.method(console, "warn", () => {});
  t.after(() => OpenFeature.close());
  const website = await serve(t, (_, response) => response.end("<html>"));
  function use(url, token, watch) {
    // The client retries an unexpected response until its deadline.
    const db = new Dayfly(url, { ...LONG_TIMEOUTS, token, ...(url === website && { deadlineMs: 5000 }) });
    return OpenFeature.setProviderAndWait(new DayflyProvider(db, { watch }));
  }
  const flags = OpenFeature.getClient();

  await t.test("starts without a watch while the database is overloaded or bootstrapping", async () => {
    const headers = { "dayfly-replica": "a", "dayfly-complete": "false" };
    for (const status of [429, 200]) {
      const db = new Dayfly(await serve(t, (_, response) => response.writeHead(status, headers).end('{"keys":[]}')));
      await OpenFeature.setProviderAndWait(new DayflyProvider(db, { watch: false, deadlineMs: 1000 }));
      assert.equal(flags.providerStatus, "READY");
    }
  });

  await t.test("takes its status from the latest request, whichever ends last", async () => {
    const release = [];
    let token = valid;
    await use(url, () => token, false);
    for (const [early, late, status] of [
      ["wrong", valid, "READY"],
      [valid, "wrong", "ERROR"],
    ]) {
      token = new Promise((resolve) => release.push(() => resolve(early)));
      const overtaken = flags.getBooleanValue("sale", false);
      await sleep(0);
      token = late;
      await flags.getBooleanValue("sale", false);
      token = early;
      release.pop()();
      await overtaken;
      assert.equal(flags.providerStatus, status);
    }
  });

  for (const watch of [true, false]) {
    await t.test(`fails its initialization, with watch: ${watch}`, async () => {
      for (const [base, token, code] of [
        [url, undefined, "no_token"],
        [url, "wrong", "bad_token"],
        [url, "not a token", "bad_token"],
        [url, () => Promise.reject(new Error("no secret")), "no_token"],
        [url, makeToken("--may", "read,watch", "--prefix", "other/"), "forbidden"],
        [url, makeToken("--may", "write"), "forbidden"],
        [`${url}/wrong`, valid, "no_such_path"],
        [website, valid, "bad_answer"],
      ]) {
        await assert.rejects(use(base, token, watch), { code });
        assert.equal(flags.providerStatus, "ERROR", code);
      }
    });

    await t.test(`reports a later rejection and recovers, with watch: ${watch}`, async () => {
      // Without the right to watch, no stream outlives the change of the token.
      const readOnly = makeToken("--may", "read");
      let token = readOnly;
      await use(url, () => token, watch);
      for (const [next, reason, status] of [
        [readOnly, "STATIC", "READY"],
        ["wrong", "STALE", "ERROR"],
        [readOnly, "STATIC", "READY"],
      ]) {
        token = next;
        await eventually(async () => {
          const details = await flags.getBooleanDetails("sale", false);
          assert.deepEqual([details.value, details.reason, flags.providerStatus], [true, reason, status]);
        });
      }
      assert.equal((await flags.getBooleanDetails("x".repeat(2000), false)).errorCode, "GENERAL");
      assert.equal(flags.providerStatus, "READY");
    });
  }
});
