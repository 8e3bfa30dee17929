// Tests the runtime component through its WIT interface, with the real replica in virtual time.

import assert from "node:assert/strict";
import { generateKeyPairSync, sign } from "node:crypto";
import { test } from "node:test";
import { VirtualHost } from "./virtual-host.js";

const COUNTER = "/v1/data/gcounter/hits";
const STOCK = "/v1/data/bcounter/stock";
const INCREMENT = { body: { increment: 1 } };
const STREAM = { headers: "accept: text/event-stream\n" };
const WAIT = { headers: "prefer: wait=30\n" };
const STORED = { data: "directory", confirm: "stored" };
const WHEN = { type: "gcounter", key: "hits", until: 1 };
const PROVIDER = { "token-issuer": "issuer", "token-audience": "app", "token-rules": "read+watch=hits" };

const count = (/** @type {VirtualHost} */ host, /** @type {string} */ name) =>
  host.calls.filter((call) => call === name).length;

function leave(/** @type {VirtualHost} */ host) {
  host.runtime.leave(1_000);
  host.run(10_000);
  return host.take("stopped");
}

test("a read is one call into the replica, but never overtakes a write", () => {
  const host = new VirtualHost();
  assert.equal(host.commands.map(({ tag }) => tag).join(), "started,ready");
  host.begin(COUNTER, INCREMENT);
  assert.equal(host.send(COUNTER).json.value, 1);
  host.calls = [];
  assert.equal(host.begin(COUNTER, WAIT).json.value, 1);
  assert.deepEqual(host.calls, ["invoke"]);
});

test("concurrent writes share a frame, and a cancelled one is not applied", () => {
  const host = new VirtualHost();
  const writes = Array.from({ length: 100 }, () => host.begin(COUNTER, INCREMENT));
  host.runtime.cancel(writes[0].id);
  host.run(0);
  assert.deepEqual([writes[0].status, writes[99].json.value, count(host, "send")], [undefined, 99, 1]);
});

test("a poll returns a bounded amount of responses and events", () => {
  const host = new VirtualHost({ "allow-anonymous": "true" });
  const set = "/v1/data/gset/large";
  const add = (n) => ({ body: { add: [String(n).padEnd(50_000)] } });
  for (let n = 0; n < 10; n++) host.send(set, add(n));
  const streams = Array.from({ length: 40 }, () => host.begin(set, STREAM));
  const reads = Array.from({ length: 40 }, () => host.begin(set, { caller: "network" }));
  const writes = Array.from({ length: 20 }, (_, n) => host.begin(set, add(10 + n)));
  const { poll } = host.runtime;
  const sizes = [];
  const measured = () => {
    const turn = poll();
    sizes.push(JSON.stringify(turn.commands).length);
    return turn;
  };
  host.runtime = { ...host.runtime, poll: measured };
  host.run(10_000);
  assert.ok([...streams, ...reads, ...writes].every(({ status }) => status === 200));
  assert.equal(writes.at(-1).json.value.length, 30);
  assert.ok(Math.max(...sizes) < 3e6 && sizes.reduce((sum, size) => sum + size) > 60e6);
});

test("large bodies in progress are bounded, and leave room for small ones", () => {
  const host = new VirtualHost({ "store-mib": "1" });
  const large = { body: { set: "x".repeat(50_000) } };
  const writes = Array.from({ length: 100 }, () => host.begin("/v1/data/lwwregister/r", large));
  assert.deepEqual([writes[80].status, writes[99].json.error.code], [undefined, "busy"]);
  assert.equal(host.send(COUNTER, INCREMENT).status, 200);
  host.run(1000);
  assert.equal(host.send("/v1/data/lwwregister/r", large).status, 200);
});

test("bounded counters and triggers work without a broker", () => {
  const host = new VirtualHost();
  host.send(STOCK, { body: { increment: 2 } });
  const sales = [1, 2, 3].map(() => host.begin(STOCK, { body: { decrement: 1 } }));
  const write = [{ type: "ewflag", key: "hit", enable: true }];
  host.send("/v1/triggers/first", { method: "PUT", body: { when: WHEN, write } });
  const fired = host.send("/v1/data/ewflag/hit?until=true", WAIT);
  host.send(COUNTER, INCREMENT);
  host.run(3_000);
  assert.deepEqual([...sales.map(({ status }) => status), fired.json.value], [200, 200, 409, true]);
});

test("watchers share one read, which runs only after a change", () => {
  // Without warnings, the runtime does not read the status either.
  const host = new VirtualHost({ watches: "50", "log-level": "error" });
  const streams = Array.from({ length: 50 }, () => host.begin(COUNTER, STREAM));
  assert.equal(host.send(COUNTER, STREAM).json.error.code, "too_many_waits");
  host.calls = [];
  host.run(120_000);
  assert.equal(count(host, "invoke"), 0);
  host.send(COUNTER, INCREMENT);
  assert.equal(count(host, "invoke"), 2);
  for (const { id, values } of streams) {
    assert.deepEqual(values, [null, 1]);
    host.runtime.cancel(id);
  }
  assert.deepEqual([count(host, "unwatch"), host.send(COUNTER, STREAM).status], [1, 200]);
});

test("a paused stream resumes with the latest value, and survives a suspension", () => {
  const host = new VirtualHost();
  const stream = host.send(COUNTER, STREAM);
  host.runtime.pauseStream(stream.id, true);
  for (let i = 0; i < 3; i++) host.send(COUNTER, INCREMENT);
  host.runtime.pauseStream(stream.id, false);
  host.runtime.suspend(1_000);
  host.run();
  assert.deepEqual(host.take("suspended"), [0]);
  host.send(COUNTER, INCREMENT);
  assert.deepEqual(stream.values, [null, 3, 4]);
});

test("a long poll ends with its result or at its timeout", () => {
  const host = new VirtualHost();
  const [met, unmet] = [1, 2].map((value) => host.send(`${COUNTER}?until=${value}`, WAIT));
  host.run(29_000);
  host.send(COUNTER, INCREMENT);
  assert.deepEqual([met.json.value, unmet.isFinished], [1, false]);
  host.run(1_000);
  assert.equal(unmet.json.error.code, "not_yet");
});

test("leaving applies and saves earlier writes, and rejects later ones", () => {
  const host = new VirtualHost({ data: "directory" });
  const [stream, write] = [host.send(COUNTER, STREAM), host.begin(COUNTER, INCREMENT)];
  assert.deepEqual([leave(host), stream.isFinished, write.status], [[undefined], true, 200]);
  assert.equal(host.send(COUNTER, INCREMENT).json.error.code, "no_replica");
  assert.equal(host.runtime.poll().timeoutMs, undefined);
  assert.equal(new VirtualHost(STORED, host.store).send(COUNTER).json.value, 1);
});

test("confirm=stored reveals only what survives a kill", () => {
  const host = new VirtualHost(STORED);
  const restored = () => new VirtualHost(STORED, new Map(host.store)).send(COUNTER).json.value;
  for (let i = 0; i < 100; i++) assert.equal(host.send(COUNTER, INCREMENT).status, 200);
  assert.equal(restored(), 100);
  assert.equal(host.store.size, 1, "deltas are appended");
  const stream = host.send(COUNTER, STREAM);
  host.isStoreFull = true;
  const errors = [host.send(COUNTER, INCREMENT), host.send(COUNTER), host.send("/readyz")];
  assert.equal(errors.map(({ json }) => json.error.code).join(), "unconfirmed,no_replica,not_stored");
  assert.deepEqual(stream.values, [100]);
  host.isStoreFull = false;
  assert.deepEqual([host.send(COUNTER).json.value, restored()], [101, 101]);
  host.isStoreFull = true;
  host.send(COUNTER, INCREMENT);
  assert.match(leave(host)[0], /the disk is full/);
});

test("a compaction that hangs or fails neither delays nor fails requests", () => {
  const host = new VirtualHost(STORED);
  host.holdsDeletions = true;
  for (let round = 0; round < 3; round++) {
    for (let i = 0; i < 40; i++) {
      assert.equal(host.send(COUNTER, INCREMENT).status, 200);
      assert.equal(host.send("/v1/data/lwwregister/k", { body: { set: "x".repeat(15_000) } }).status, 200);
    }
    // The lock of a failed step has to expire.
    host.run(2500);
    const deletions = host.take("store-delete");
    assert.notEqual(deletions.length, 0);
    assert.equal(new Set(deletions.map(([, key]) => key)).size, deletions.length, "one compaction at a time");
    for (const [id] of deletions) host.complete(id, "failed", "access denied");
    assert.equal(host.send(COUNTER).status, 200);
  }
  assert.equal(new VirtualHost(STORED, new Map(host.store)).send(COUNTER).json.value, 120);
});

test("data of another cluster or key stops the start and stays untouched", () => {
  const keys = (/** @type {string} */ digit) => ({ "cluster-keys": `${digit.repeat(8)}:${digit.repeat(64)}` });
  const host = new VirtualHost({ data: "directory", ...keys("a") });
  host.send(COUNTER, INCREMENT);
  assert.equal(host.send("/v1/save", { method: "POST" }).status, 200);
  const before = new Map(host.store);
  const restart = (/** @type {object} */ settings) => new VirtualHost({ ...STORED, ...settings }, host.store);
  assert.match(restart(keys("b")).take("stopped")[0], /key/);
  assert.match(restart({ cluster: "other" }).take("stopped")[0], /data of the cluster local/);
  assert.deepEqual(host.store, before);
  assert.equal(restart(keys("a")).send(COUNTER).json.value, 1);
});

for (const settings of [{}, STORED]) {
  test(`data outlives a pause beyond the retention period with ${JSON.stringify(settings)}`, () => {
    const host = new VirtualHost(settings);
    host.send(COUNTER, INCREMENT);
    host.run(7_200_000);
    host.nowMs += 3 * 86_400_000;
    const exchanges = [host.begin(COUNTER), host.begin(COUNTER, INCREMENT)];
    host.run(5_000);
    assert.deepEqual([exchanges[0].json.value, exchanges[1].json.value], [1, 2]);
  });
}

test("a Lambda invocation is signed, and retried until it succeeds", () => {
  const environment = { AWS_ACCESS_KEY_ID: "made-up", AWS_SECRET_ACCESS_KEY: "made-up" };
  const host = new VirtualHost({ "trigger-hosts": "127.0.0.1:9" }, new Map(), environment);
  const invoke = { function: "arn:aws:lambda:eu-west-1:123456789012:function:f", endpoint: "http://127.0.0.1:9" };
  host.send("/v1/triggers/first", { method: "PUT", body: { when: WHEN, invoke } });
  host.send(COUNTER, INCREMENT);
  for (const status of [500, 202]) {
    host.run(5_000);
    const calls = host.take("fetch");
    assert.equal(calls.length, 1);
    assert.match(new Map(calls[0].headers).get("authorization"), /Credential=made-up\/\d+\/eu-west-1\/lambda/);
    host.completeFetch(calls[0].id, status);
  }
  host.run();
  assert.equal(host.send("/v1/triggers/first").json.state, "done");
});

test("a Lambda invocation is signed with the container's credentials, which are refreshed", () => {
  const environment = { AWS_CONTAINER_CREDENTIALS_FULL_URI: "http://127.0.0.1:9/credentials" };
  const host = new VirtualHost({ "trigger-hosts": "127.0.0.1:9" }, new Map(), environment);
  const invoke = { function: "arn:aws:lambda:eu-west-1:123456789012:function:f", endpoint: "http://127.0.0.1:9" };
  host.send(COUNTER, INCREMENT);
  for (const name of ["first", "second"]) {
    host.send(`/v1/triggers/${name}`, { method: "PUT", body: { when: WHEN, invoke } });
    host.run(3_000);
    const [lookup] = host.take("fetch");
    assert.equal(lookup.url, environment.AWS_CONTAINER_CREDENTIALS_FULL_URI);
    const keys = { AccessKeyId: name, SecretAccessKey: "s", Token: "t", Expiration: new Date(host.nowMs + 600_000) };
    host.complete(lookup.id, "fetched", [200, undefined, Buffer.from(JSON.stringify(keys))]);
    host.run();
    const [call] = host.take("fetch");
    assert.match(new Map(call.headers).get("authorization"), new RegExp(`Credential=${name}/`));
    host.complete(call.id, "fetched", [202, undefined, new Uint8Array()]);
    host.run(400_000);
  }
});

test("HTTP clients share a fetch of the provider's keys, and lose access when their token expires", () => {
  const host = new VirtualHost({ ...PROVIDER, "token-jwks": "https://keys.invalid/jwks" });
  const { publicKey, privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
  const claims = { iss: "issuer", aud: "app", sub: "anna", exp: Math.floor(host.nowMs / 1000) + 100 };
  const parts = [{ alg: "ES256", kid: "k" }, claims].map((part) => Buffer.from(JSON.stringify(part)));
  const signed = parts.map((part) => part.toString("base64url")).join(".");
  const signature = sign("sha256", Buffer.from(signed), { key: privateKey, dsaEncoding: "ieee-p1363" });
  const headers = `${STREAM.headers}Authorization: Bearer ${signed}.${signature.toString("base64url")}\n`;
  const [allowed, forbidden] = [COUNTER, STOCK].map((target) => host.send(target, { caller: "network", headers }));
  const fetches = host.take("fetch");
  assert.equal(fetches.length, 1);
  const jwks = JSON.stringify({ keys: [{ ...publicKey.export({ format: "jwk" }), kid: "k" }] });
  host.complete(fetches[0].id, "fetched", [200, undefined, Buffer.from(jwks)]);
  assert.equal(host.send("/v1/wake", { caller: "network", body: { seconds: 5 } }).status, 401);
  assert.equal(host.send("/v1/wake", { body: { seconds: 5 } }).json.complete, true);
  host.nowMs += 200_000;
  host.send(COUNTER, INCREMENT);
  assert.deepEqual([allowed.values, allowed.isFinished, forbidden.status], [[null], true, 403]);
});

test("an unreadable key file stops the start", () => {
  const host = new VirtualHost({ ...PROVIDER, "token-jwks": "keys.json" });
  host.complete(host.take("read-file")[0][0], "failed", "no such file");
  host.run();
  assert.match(host.take("stopped")[0], /token-jwks: no such file/);
});

test("without access control, only private callers are served", () => {
  const statuses = (settings, target = COUNTER) => {
    const host = new VirtualHost(settings);
    host.send(COUNTER, INCREMENT);
    const callers = ["trusted", "internal", "loopback", "mounted", "network"];
    return callers.map((caller) => host.send(target, { caller }).status);
  };
  assert.deepEqual(statuses({}), [200, 200, 200, 403, 403]);
  assert.deepEqual(statuses({}, "/readyz"), [200, 200, 200, 200, 200]);
  assert.deepEqual(statuses({ "allow-host": "db.example" }), [200, 200, 403, 403, 403]);
  assert.deepEqual(statuses({ "allow-anonymous": "true" }), [200, 200, 200, 200, 200]);
});

test("origins and host names are checked according to the caller", () => {
  const host = new VirtualHost({ "allow-origin": "https://shop.example", "allow-anonymous": "true" });
  host.send(COUNTER, INCREMENT);
  const statuses = (/** @type {string} */ headers) =>
    ["trusted", "loopback", "network"].map((caller) => host.send(COUNTER, { caller, headers }).status);
  assert.deepEqual(statuses("origin: https://other.example\n"), [200, 403, 403]);
  assert.deepEqual(statuses("host: other.example\n"), [200, 403, 200]);
  const { headers } = host.send(COUNTER, { caller: "network", headers: "origin: https://shop.example\n" });
  assert.match(headers, /^access-control-allow-origin: https:\/\/shop.example$/m);
});

test("in random histories, every request finishes once and acknowledged writes are stored", () => {
  for (let seed = 1; seed <= 20; seed++) {
    let state = seed;
    const below = (/** @type {number} */ bound) => (state = (state * 48_271) % 0x7fffffff) % bound;
    const noise = () => Array.from({ length: below(9) }, () => "\n\r: ?%=é/a"[below(10)]).join("");
    const host = new VirtualHost({ ...STORED, retention: "60" });
    const writes = [];
    const steps = [
      () => writes.push(host.begin(COUNTER, INCREMENT)),
      () => host.begin(STOCK, { body: below(2) ? { increment: 1 } : { decrement: 1 } }),
      () => host.begin(COUNTER, STREAM),
      () => host.begin(`${COUNTER}?until=${below(30)}`, WAIT),
      () => host.begin(`/v1/${noise()}`, { caller: "network", headers: noise() }),
      () => host.runtime.pauseStream(below(100), below(2) === 0),
      () => host.runtime.suspend(below(1_000)),
      () => (host.isStoreFull = below(5) === 0),
      () => (host.nowMs += below(10) === 0 ? 600_000 : 1),
      () => host.run(0),
      () => host.run(below(2_000)),
    ];
    for (let i = 0; i < 300; i++) steps[below(steps.length)]();
    assert.equal(leave(host).length, 1, `seed ${seed}`);
    assert.equal(host.exchanges.filter(({ isFinished }) => !isFinished).length, 0, `seed ${seed}`);
    const { value } = new VirtualHost(STORED, host.store).send(COUNTER).json;
    const acknowledged = writes.filter(({ status }) => status === 200).length;
    assert.ok(0 < acknowledged && acknowledged <= value && value <= writes.length, `seed ${seed}`);
  }
});

test("a nearly full store or budget for idempotency keys is logged once", () => {
  const host = new VirtualHost({ "store-mib": "1", "idempotency-mib": "1" });
  const usage = () => host.send("/v1/status").json.usage;
  const warnings = () => (host.run(60_000), host.take("log").map(([level, text]) => `${level}: ${text}`));
  assert.deepEqual(warnings(), []);
  for (let n = 0; n < 18; n++) host.send(`/v1/data/lwwregister/r${n}`, { body: { set: "x".repeat(50_000) } });
  assert.match(warnings().join("\n"), /^warn: the store is 8\d % full.*store-mib.*$/);
  for (let n = 0; usage().caller_keys < 0.8 * 2 ** 20;) {
    for (let at = 0; at < 100; at++) host.begin(COUNTER, { ...INCREMENT, headers: `idempotency-key: order-${n++}\n` });
  }
  assert.match(warnings().join("\n"), /^warn: the budget for idempotency keys is 8\d % full.*idempotency-mib.*$/);
  assert.deepEqual(warnings(), []);
  assert.equal(host.send("/v1/status").json.caller_keys_full, false);
  for (let n = 0; !host.exchanges.some(({ status }) => status === 507); host.run()) {
    for (let at = 0; at < 100; at++) host.begin(COUNTER, { ...INCREMENT, headers: `idempotency-key: later-${n++}\n` });
  }
  assert.equal(host.send("/v1/status").json.caller_keys_full, true);
});

test("the metrics show the replica, its traffic and its store", () => {
  const host = new VirtualHost({ ...STORED, name: "a" });
  const sample = (name) =>
    Number(new RegExp(`^dayfly_${name}{replica="a"} (.*)`, "m").exec(host.send("/metrics").body)[1]);
  host.send(COUNTER, INCREMENT);
  assert.deepEqual(["keys", "complete", "connected", "unstored"].map(sample), [1, 1, 1, 0]);
  assert.ok(sample("confirm_seconds_count") > 0);
  host.isStoreFull = true;
  host.send(COUNTER, INCREMENT);
  assert.deepEqual(["unstored", "vault_errors_total"].map(sample), [1, 1]);
  assert.equal(host.send("/metrics", { caller: "network" }).status, 403);
});
