import assert from "node:assert/strict";
import { test } from "node:test";
import { Dayfly } from "dayfly";
import { eventually, makeToken, TEST_TIMEOUT_MS, TOKEN_KEYS, up } from "./servers.js";

async function all(items) {
  const found = [];
  for await (const item of items) found.push(item);
  return found;
}

test("a cluster", async (t) => {
  const { url } = await up(t);
  const db = new Dayfly(url, { deadlineMs: TEST_TIMEOUT_MS });

  const field = { a: { type: "gcounter", increment: 2, expiresIn: 600 } };
  const full = { minimal: false };
  for (const [type, empty, write, value, goal = value] of [
    ["gcounter", 0, (it) => it.increment(2n ** 64n - 1n), 2n ** 64n - 1n],
    ["pncounter", 0, (it) => it.decrement(), -1],
    ["bcounter", 0, (it) => it.increment(3), 3],
    ["lexcounter", 0, (it) => it.decrement(2), -2],
    ["twopset", [], (it) => it.add(["a"], full), ["a"]],
    ["pair", {}, (it) => it.snd(field.a, full), { snd: { gcounter: 2 } }, null],
    ["gset", [], (it) => it.add([2n ** 53n + 1n], full), [2n ** 53n + 1n]],
    ["orset", [], (it) => it.add(["a+b &c"], full), ["a+b &c"]],
    ["rwset", [], (it) => it.add([{ a: 1 }], full), [{ a: 1 }]],
    ["lwwregister", null, (it) => it.set({ expiresIn: "🪰" }), { expiresIn: "🪰" }],
    ["mvregister", [], (it) => it.set("a"), ["a"], "a"],
    ["maxregister", null, (it) => it.set(1.5), 1.5],
    ["minregister", null, (it) => it.set(0), 0],
    ["ivar", null, (it) => it.set(false), false],
    ["ewflag", false, (it) => it.enable(), true],
    ["dwflag", false, (it) => it.enable(), true],
    ["map", {}, (it) => it.update(field, full), { a: { gcounter: 2 } }, null],
  ]) {
    await t.test(`writes, reads, awaits, watches and deletes a ${type}`, async () => {
      const handle = db[type]("a/../b %2e?#+é");
      const watch = handle.watch();
      assert.deepEqual((await watch.next()).value, empty);
      const reached = goal === null ? value : handle.until(goal);
      const seen = [await write(handle), await handle.get(), await reached, (await watch.next()).value];
      assert.deepEqual(seen, [value, value, value, value]);
      await handle.delete();
      assert.deepEqual([await handle.get(), (await watch.next()).value], [empty, empty]);
      await watch.return();
    });
  }

  await t.test("receives no collection from a write, unless it asks", async () => {
    const lengths = [];
    const measuring = async (...request) => {
      const response = await fetch(...request);
      lengths.push((await response.clone().text()).length);
      return response;
    };
    const client = new Dayfly(url, { deadlineMs: TEST_TIMEOUT_MS, fetch: measuring });
    const [set, map, pair] = [client.orset("filled"), client.map("filled"), client.pair("filled")];
    const long = { type: "lwwregister", set: "x".repeat(1000) };
    for (const write of [
      () => set.add([long.set]),
      () => set.remove(["absent"]),
      () => map.update({ long }),
      () => map.remove(["absent"]),
      () => pair.fst(long),
      () => pair.snd(long),
    ]) {
      assert.equal(await write(), undefined);
    }
    assert.equal(await map.expire({ expiresIn: 600 }), true);
    assert.equal(await set.expireItems([long.set], { expiresIn: 600 }), true);
    assert.deepEqual(
      lengths.map((length) => length < 100),
      Array(8).fill(true),
    );
  });

  await t.test("batches, lists and follows a prefix", async () => {
    const entries = [1, 2, 3, 4, 5].map((value) => ({ key: `l +${value}`, type: "gcounter", value }));
    const filter = { prefix: "l +" };
    const watch = db.watch(filter);
    assert.deepEqual((await watch.next()).value.values, []);
    await db.batch(entries.map(({ value, ...key }) => ({ ...key, increment: value })));
    assert.deepEqual((await watch.next()).value.values, entries);
    await watch.return();
    assert.deepEqual(await all(db.list({ ...filter, limit: 2 })), entries);
    assert.equal((await all(db.keys({ ...filter, limit: 2 }))).length, 5);
    assert.equal(await db.count(filter), 5);
    assert.deepEqual((await db.read([db.gcounter("l +2"), db.orset("none")])).values, [2, undefined]);
  });

  await t.test("never oversells a bounded counter", async () => {
    await db.bcounter("stock").increment(5);
    const [session, deadlineMs] = [db.session.export(), TEST_TIMEOUT_MS];
    const shops = [1, 2, 3].map((at) => new Dayfly(`${url}/replicas/local-${at}`, { session, deadlineMs }));
    const sell = (shop) =>
      shop
        .bcounter("stock")
        .decrement()
        .then(
          () => "sold",
          (error) => error.code,
        );
    const outcomes = await Promise.all([...shops, ...shops, ...shops].map(sell));
    assert.deepEqual(outcomes.sort(), [...Array(4).fill("insufficient"), ...Array(5).fill("sold")]);
    for (const shop of shops) db.session.import(shop.session.export());
    assert.equal(await db.bcounter("stock").unlock(), 0);
  });

  await t.test("defines, reads, awaits, watches, lists and deletes views", async () => {
    const [total, least] = [db.view("a/b é"), db.view("least")];
    const definition = { from: { prefix: "v/" }, steps: [{ sum: "/value" }] };
    await total.define(definition);
    await least.define({ ...definition, steps: [{ min: "/value" }] });
    assert.deepEqual(await least.read(), { value: null, filling: false });
    const watch = total.watch();
    assert.equal((await watch.next()).value, 0);
    const [reached, big] = [total.until(5), 2n ** 53n + 1n];
    await db.gcounter("v/1").increment(big);
    assert.deepEqual([await total.get(), await reached, (await watch.next()).value], [big, big, big]);
    const views = await all(db.views({ limit: 1 }));
    assert.deepEqual([views[0].view, views[0].definition, views[1].view], ["a/b é", definition, "least"]);
    await total.delete();
    await assert.rejects(total.get(), { status: 404, code: "no_such_view" });
    await assert.rejects(watch.next(), { code: "no_such_view" });
    await assert.rejects(total.watch().next(), { code: "no_such_view" });
    await assert.rejects(total.define({ from: {} }), { outcome: "refused" });
    await assert.rejects(total.define("{}"), TypeError);
  });

  await t.test("defines, reads, lists and deletes triggers", async () => {
    const [stop, enough] = [db.trigger("stop/1"), db.ewflag("enough")];
    const write = [{ type: "ewflag", key: "enough", enable: true, expiresIn: 3600 }];
    await stop.define({ when: { type: "gcounter", key: "shown", until: 2 }, write });
    assert.equal((await stop.get()).state, "waiting");
    await db.gcounter("shown").increment(2);
    await enough.until(true);
    await eventually(async () => assert.equal((await stop.get()).state, "done"));
    await eventually(async () => assert.ok((await enough.read()).expiresAt));
    assert.deepEqual(
      (await all(db.triggers())).map(({ trigger }) => trigger),
      ["stop/1"],
    );
    await stop.delete();
    await assert.rejects(stop.get(), { status: 404, code: "no_such_trigger" });
  });

  await t.test("reads parts of a map", async () => {
    await db.map("m").update({ ...field, "b,c": { type: "gcounter", increment: 3 } });
    assert.deepEqual(await db.map("m").fields(["b,c"]), { "b,c": { gcounter: 3 } });
    assert.deepEqual(await db.map("m").top(1), [{ field: "b,c", type: "gcounter", value: 3 }]);
  });

  await t.test("reaches keys that are dot segments", async () => {
    const key = { type: "gcounter", key: ".." };
    assert.deepEqual(await db.batch([{ ...key, increment: 1 }], { changed: true }), { applied: 1, changed: [true] });
    assert.deepEqual((await db.read([key])).values, [1]);
    assert.equal(await db.gcounter("..").increment(), 2);
  });

  await t.test("removes only observed elements, even if there were none", async () => {
    const cart = db.orset("cart");
    for (const fruit of ["apples", "pears"]) {
      const { observed } = await cart.read();
      await cart.add([fruit]);
      await cart.delete({ observed });
      assert.deepEqual(await cart.get(), [fruit]);
    }
    await assert.rejects(cart.delete({ observed: undefined }), TypeError);
  });

  await t.test("lets values expire", async () => {
    const expiresAt = new Date(Date.now() + 3_600_000);
    await db.ewflag("e").disable({ expiresAt });
    assert.equal((await db.ewflag("e").read()).expiresAt, expiresAt.getTime());
    await db.orset("e").add(["anna"], { expiresIn: 1 });
    for await (const names of db.orset("e").watch()) if (names.length === 0) break;
  });

  await t.test("shows members, and ends waits by signal and deadline", async () => {
    const stop = new AbortController();
    const { signal } = stop;
    const aborted = assert.rejects(db.gcounter("never").until(1, { signal }), { code: "aborted" });
    for await (const members of db.watchMembers({ signal })) if (members.length === 3) setTimeout(() => stop.abort());
    await aborted;
    assert.equal((await db.members())[0].state, "awake");
    assert.equal((await db.status()).cluster, "local");
    await assert.rejects(db.gcounter("never").until(1, { deadlineMs: 200 }), { code: /^(timeout|not_yet)$/ });
  });

  await t.test("rejects bad input", async () => {
    for (const bad of [[], "localhost:1", "http://a:b@c", undefined]) assert.throws(() => new Dayfly(bad), TypeError);
    for (const key of ["", 1, "\ud800"]) assert.throws(() => db.orset(key), TypeError);
    assert.throws(() => new Dayfly(url, { timeoutMs: NaN }), /above 0/);
    await assert.rejects(db.orset("s").add(["a"], { expires_in: 1 }), /unknown option expires_in/);
    await assert.rejects(db.gcounter("n").increment(2 ** 60), /pass a bigint/);
    await assert.rejects(db.gcounter("n").increment(-1), { status: 422, code: "bad_value", outcome: "refused" });
  });

  await t.test("recovers from a corrupt session", async () => {
    const other = new Dayfly(url, { session: "damaged" });
    await assert.rejects(other.gcounter("n").get(), { code: "bad_context", message: /session.clear/ });
    other.session.clear();
    assert.equal(await other.gcounter("n").increment(), 1);
  });
});

test("tokens are sent, and a watch outlives its token", async (t) => {
  const { url } = await up(t, "--token-keys", TOKEN_KEYS);
  const counter = (options) => new Dayfly(url, options).gcounter("n");
  await assert.rejects(counter().watch().next(), { status: 401, code: "no_token" });
  const writer = counter({ token: makeToken("--may", "write"), tokenHeader: "dayfly-authorization" });
  await assert.rejects(writer.get(), { code: "forbidden" });
  let made = 0;
  const token = async () => {
    if (++made === 2) await writer.increment(1, { minimal: true });
    return makeToken("--may", "watch", "--for", made === 1 ? "6s" : "5m");
  };
  for await (const value of counter({ token }).watch()) if (value === 1) break;
});
