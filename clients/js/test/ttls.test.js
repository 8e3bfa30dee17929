import assert from "node:assert/strict";
import { test } from "node:test";
import { Dayfly } from "dayfly";
import { LONG_TIMEOUTS } from "./partition.js";
import { eventually, up } from "./servers.js";

test("TTL operations", async (t) => {
  const db = new Dayfly((await up(t, "--replicas", "1")).url, LONG_TIMEOUTS);
  const [soon, later] = [Date.now() + 3_600_000, Date.now() + 7_200_000];
  const deadline = async (handle) => (await handle.read()).expiresAt;
  const one = { type: "gcounter", increment: 1 };

  for (const [type, write] of [
    ["gcounter", { increment: 1 }],
    ["lwwregister", { set: "a" }],
    ["orset", { add: ["a"] }],
    ["map", { update: { a: one } }],
    ["pair", { fst: one }],
  ]) {
    await t.test(`set, keep and remove the TTL of a ${type}, and never create it`, async () => {
      const handle = db[type]("whole");
      assert.equal(await handle.expire({ expiresIn: 60 }), false);
      assert.deepEqual(await handle.ttls(), []);
      await db.batch([{ type, key: "whole", ...write }]);
      assert.equal(await handle.expire({ expiresAt: new Date(soon), ttlIfNone: true }), true);
      await handle.expire({ expiresAt: later, ttlIfNone: true });
      assert.equal(await deadline(handle), soon);
      assert.deepEqual(await handle.ttls(), "expireItems" in handle ? [] : [{ path: [], type, expiresAt: soon }]);
      await db.batch([{ type, key: "whole", expire: true, expiresAt: later, ttlIfNone: false }]);
      assert.equal(await deadline(handle), later);
      assert.equal(await handle.expire({ expiresIn: null, minimal: true }), undefined);
      assert.equal(await deadline(handle), undefined);
      await handle.expire({ expiresIn: 0.01 });
      await eventually(async () => assert.equal((await handle.read()).exists, false));
    });
  }

  await t.test("set and read the TTLs of elements and fields", async () => {
    const [set, map] = [db.orset("items"), db.map("items")];
    await set.add(["a", "b"]);
    await set.expireItems(["a", "absent"], { expiresAt: soon });
    assert.deepEqual(await set.ttls(), [{ path: [], type: "orset", element: "a", expiresAt: soon }]);
    await map.update({ a: one, b: one });
    await map.expireItems(["a"], { expiresAt: soon });
    const ttl = { expiresAt: later, ttlIfNone: true };
    await map.update({ a: { ...one, ...ttl }, b: { type: "gcounter", expire: true, ...ttl } });
    assert.deepEqual(await map.ttls(), [
      { path: ["a"], type: "gcounter", expiresAt: soon },
      { path: ["b"], type: "gcounter", expiresAt: later },
    ]);
  });

  await t.test("read the TTLs of a set that takes several pages", async () => {
    const elements = Array.from({ length: 80 }, (_, index) => `${100 + index}`.padEnd(30_000, "x"));
    for (const element of elements) await db.orset("large").add([element], { expiresAt: soon });
    const starts = (await db.orset("large").ttls()).map(({ element }) => element.slice(0, 3));
    assert.deepEqual(
      starts,
      elements.map((element) => element.slice(0, 3)),
    );
  });

  await t.test("need a TTL", async () => {
    for (const options of [undefined, 60, {}]) await assert.rejects(db.map("a").expire(options), /expiresIn: 60/);
  });
});
