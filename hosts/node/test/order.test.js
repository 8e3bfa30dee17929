// The order and the grouping of an embedded client's calls.

import assert from "node:assert/strict";
import { test } from "node:test";
import { KeyvDayfly } from "dayfly-embedded/keyv";
import { Sessions } from "dayfly-embedded/sessions";
import { checkPrograms } from "../../../clients/js/test/programs.js";
import { Host } from "../src/host.js";
import { newCluster, open } from "./databases.js";

const PATIENT = { deadlineMs: 80_000 };
const times = (count, call) => Array.from({ length: count }, (_, index) => call(index));

for (const [name, options] of Object.entries({
  "in memory": () => ({}),
  "with a broker": newCluster,
  "without groups": () => ({ ...newCluster(), grouping: false }),
})) {
  test(`unawaited calls return the same as awaited ones, ${name}`, async (t) => {
    await checkPrograms(await open(t, { ...PATIENT, ...options() }), await open(t, PATIENT), 3);
  });
}

test("closing sends the writes that are queued behind others", async (t) => {
  const cluster = newCluster();
  const [db, other] = [await open(t, cluster), await open(t, cluster)];
  const writes = times(300, (index) => db.lwwregister("last").set(index));
  await db.close();
  assert.equal((await Promise.all(writes)).length, 300);
  assert.equal(await other.lwwregister("last").get({ fresh: true }), 299);
});

test("closing sends a renewal that nothing waits for", async (t) => {
  const cluster = newCluster();
  const [db, other] = [await open(t, cluster), await open(t, cluster)];
  const id = await new Sessions(db, { ttlMs: 600_000 }).create({});
  await new Sessions(db, { ttlMs: 86_400_000 }).touch(id);
  await db.close();
  const { expiresAt } = await other.lwwregister(`session/${id}`).read({ fresh: true });
  assert.ok(expiresAt > Date.now() + 3_600_000);
});

test("closing sends the hits that are waiting for a group", async (t) => {
  const cluster = newCluster();
  const clients = [await open(t, { ...PATIENT, ...cluster }), await open(t, { ...PATIENT, ...cluster })];
  const [limiter, other] = clients.map((db) => db.limiter("api", { limit: 100, windowMs: 600_000 }));
  await Promise.all(clients.map((db) => db.ready()));
  const hits = [limiter.hit("a")];
  await undefined;
  hits.push(limiter.hit("a"), limiter.hit("b"));
  await clients[0].close();
  await Promise.all(hits);
  assert.equal((await other.peek("a", { fresh: true })).remaining, 98);
});

test("an invocation ends only after the writes that are queued behind others", async (t) => {
  const db = await open(t, { ...newCluster(), scheduling: "invocations" });
  const requests = t.mock.method(Host.prototype, "request");
  let writes;
  const value = "x".repeat(10_000);
  await db.invocation(() => void (writes = times(5, () => db.lwwregister("large").set(value))))();
  const sent = requests.mock.calls.map(({ arguments: [{ body }] }) => String(Buffer.from(body)));
  assert.equal(sent.join().split(value).length - 1, 5);
  await Promise.all(writes);
});

for (const [name, call, expected] of [
  ["calls", (db, key) => db.gcounter(key).increment(), ["/v1/data/gcounter/k0", "/v1/group/writes"]],
  [
    "hits",
    (db, id) => db.limiter("a", { limit: 9, windowMs: 1e6 }).hit(id),
    ["/v1/data/pncounter?key=a%2Fk0", "/v1/group/writes"],
  ],
]) {
  test(`${name} from separate callbacks of one turn of the event loop share a request`, async (t) => {
    const db = await open(t, newCluster());
    await db.ready();
    const requests = t.mock.method(Host.prototype, "request");
    const inOwnCallback = (index) => new Promise((resolve) => setImmediate(() => resolve(call(db, `k${index}`))));
    await Promise.all(times(20, inOwnCallback));
    const targets = requests.mock.calls.map(({ arguments: [{ target }] }) => target);
    assert.deepEqual(targets, expected);
  });
}

test("an invocation ends only after all requests of a call that it did not await", async (t) => {
  const cluster = newCluster();
  const [db, other] = [await open(t, { ...cluster, scheduling: "invocations" }), await open(t, cluster)];
  const entries = times(20, (index) => ({ key: `${index}`, value: "x".repeat(30_000) }));
  await db.invocation(() => void new KeyvDayfly(db, PATIENT).setMany(entries))();
  assert.equal(await other.count({ prefix: "keyv/" }, { fresh: true }), 20);
});
