// Instances that run on demand and share a store, as on Spin, in virtual time.

import assert from "node:assert/strict";
import { test } from "node:test";
import { VirtualCluster } from "./virtual-cluster.js";

const FIRST_SEED = Number(process.env.DAYFLY_FIRST_SEED ?? 1);
const SEEDS = Number(process.env.DAYFLY_SEEDS ?? 12);
const STEPS = 150;
/** What the clients' adapters allow for a request. */
const ADAPTER_DEADLINE_MS = 1800;
/** After this long without a confirm, a broker counts as away. */
const SILENCE_MS = 2000;
const COUNTER = "/v1/data/gcounter/visits";
const INCREMENT = { body: { increment: 1 } };
const BEST_EFFORT = "prefer: confirm=best-effort\n";
const LOGOUT = "prefer: confirm=best-effort, outage=accept\n";
const HIT = { body: { increment: 1, expires_in: 60, ttl_if_none: true }, headers: BEST_EFFORT };
const DATA = { data: "directory", confirm: "stored" };

const isComplete = ({ headers }) => !headers.includes("dayfly-complete");

/** Returns the value of a response that a client would accept, or undefined for a missing key. */
function valueOf(response) {
  assert.ok([200, 404].includes(response.status) && isComplete(response), `${response.headers}${response.body}`);
  return response.json.value;
}

function withStoredCounter(start) {
  const cluster = new VirtualCluster();
  const writer = start(cluster);
  assert.equal(writer.send(COUNTER, INCREMENT).status, 200);
  writer.drop();
  cluster.run(10);
  return cluster;
}

for (const mode of ["cut", "silent"]) {
  test(`a new instance serves its store while the broker is ${mode}`, () => {
    const cluster = withStoredCounter((it) => it.instance());
    cluster.broker.setMode(mode);
    for (const [target, options] of [
      [COUNTER],
      [COUNTER, { headers: "dayfly-fresh: best-effort\n" }],
      ["/v1/data/pncounter/hits", HIT],
    ]) {
      const response = cluster.instance().send(target, options);
      assert.equal(valueOf(response), 1);
      assert.ok(response.ms < (mode === "cut" ? 50 : ADAPTER_DEADLINE_MS), `${response.ms} ms`);
    }
    assert.equal(cluster.instance().send("/v1/status").json.complete, false);
  });

  test(`a sibling sees a write that was acknowledged while the broker is ${mode}`, () => {
    for (const headers of [BEST_EFFORT, LOGOUT]) {
      const cluster = withStoredCounter((it) => it.instance());
      const [writer, reader] = [cluster.instance({ "idle-ms": "60000" }), cluster.instance({ "idle-ms": "60000" })];
      for (const instance of [writer, reader]) assert.equal(valueOf(instance.send(COUNTER)), 1);
      cluster.broker.setMode(mode);
      assert.equal(writer.send(COUNTER, { method: "DELETE", headers }).status, 204);
      assert.equal(valueOf(reader.send(COUNTER)), undefined);
    }
  });
}

test("an empty store does not pass for the database in an outage", () => {
  const cluster = new VirtualCluster();
  assert.equal(cluster.resident().send(COUNTER, INCREMENT).status, 200);
  cluster.broker.setMode("cut");
  const rejected = cluster.instance().send(COUNTER, { ...INCREMENT, headers: BEST_EFFORT });
  assert.match(rejected.json.error.message, /the broker cannot be reached/);
  const headers = `${BEST_EFFORT}prefer: incomplete=accept\n`;
  assert.equal(cluster.instance().send("/v1/data/gcounter/other", { ...INCREMENT, headers }).status, 200);
  assert.equal(cluster.instance().send(COUNTER).json.error.code, "not_yet");
});

test("an instance that started in an outage bootstraps once the broker is back", () => {
  const cluster = withStoredCounter((it) => it.instance());
  assert.equal(cluster.resident().send(COUNTER, INCREMENT).status, 200);
  cluster.broker.setMode("cut");
  const instance = cluster.instance({ "idle-ms": "60000" });
  assert.equal(valueOf(instance.send(COUNTER)), 1);
  cluster.broker.setMode("open");
  cluster.run(10_000);
  assert.deepEqual([valueOf(instance.send(COUNTER)), instance.send("/v1/status").json.complete], [2, true]);
});

test("an embedded replica starts without its broker only if it has stored state", () => {
  const store = new Map();
  const cluster = withStoredCounter((it) => it.resident(DATA, store));
  cluster.broker.setMode("cut");
  const [stored, empty] = [cluster.resident(DATA, store), cluster.resident(DATA)];
  cluster.run(50);
  assert.deepEqual([stored.host.take("started").length, valueOf(stored.send(COUNTER))], [1, 1]);
  assert.match(empty.host.take("stopped")[0], /cannot connect to the broker/);
});

test("an embedded replica reads the log if its only peer stops while it starts", () => {
  // One of these moments lies between the count of the peers and the first request to them.
  for (let delayMs = 0; delayMs < 30; delayMs++) {
    const cluster = new VirtualCluster();
    const peer = cluster.resident();
    assert.equal(peer.send(COUNTER, INCREMENT).status, 200);
    const joiner = cluster.resident();
    cluster.run(delayMs);
    peer.drop();
    assert.equal(valueOf(joiner.send(COUNTER)), 1);
  }
});

test("without the broker and the store, a read fails", () => {
  const cluster = withStoredCounter((it) => it.instance());
  const instance = cluster.instance();
  instance.send(COUNTER);
  cluster.isStoreDown = true;
  cluster.run(300);
  assert.equal(valueOf(instance.send(COUNTER)), 1);
  cluster.broker.setMode("cut");
  cluster.run(1);
  assert.match(instance.send(COUNTER).json.error.message, /the store is down/);
});

test("reads do not list the store while the broker responds", () => {
  const cluster = withStoredCounter((it) => it.instance());
  const instance = cluster.instance();
  instance.send(COUNTER);
  cluster.run(100);
  const listings = instance.listings;
  for (const pauseMs of [1, 50, 150, 250, 400, 1, 50]) {
    cluster.run(pauseMs);
    assert.ok(instance.send(COUNTER).ms < 1);
  }
  assert.equal(instance.listings, listings);
});

for (const kind of ["instance", "resident"]) {
  test(`a write that is in flight at a drop waits for its resend (${kind})`, () => {
    for (const headers of ["", "prefer: outage=fail\n", LOGOUT]) {
      const cluster = new VirtualCluster();
      const replica = cluster[kind]({});
      replica.send(COUNTER, INCREMENT);
      cluster.run(100);
      cluster.broker.setMode("silent");
      const write = replica.begin(COUNTER, { ...INCREMENT, headers });
      cluster.run(20);
      cluster.broker.dropConnections();
      cluster.broker.setMode("open");
      cluster.run(200);
      assert.deepEqual([valueOf(write), write.headers.includes("dayfly-context")], [2, true]);
      assert.equal(replica.send("/v1/status").json.unsettled, 0);
    }
  });
}

/** One client of an application whose requests go to any instance, under seeded faults. */
class Scenario {
  instances = [];
  /** The last acknowledged value of each register. */
  expected = new Map();
  counts = { acknowledged: 0, attempted: 0 };
  reached = new Set();

  constructor(seed) {
    this.cluster = new VirtualCluster(seed);
  }

  /** Like Spin, drops idle instances and some others, and starts one if none takes a request. */
  send(target, options) {
    const { cluster } = this;
    for (const it of this.instances) if (cluster.nowMs - it.usedMs > 1000 || cluster.below(40) === 0) it.drop();
    this.instances = this.instances.filter((it) => !it.isDropped);
    const isNew = this.instances.length === 0 || (this.instances.length < 4 && cluster.below(5) === 0);
    const instance = isNew ? cluster.instance() : cluster.pick(this.instances);
    if (isNew) this.instances.push(instance);
    this.reached.add(`${isNew ? "new" : "running"} ${cluster.broker.mode}`);
    const response = instance.send(target, options);
    instance.usedMs = cluster.nowMs;
    // The way to the client and back.
    cluster.run(1);
    return response;
  }

  write(step) {
    const { cluster } = this;
    const [target, headers] = [`/v1/data/lwwregister/${cluster.below(3)}`, cluster.pick([BEST_EFFORT, LOGOUT])];
    const value = cluster.below(3) === 0 ? undefined : step;
    const response = this.sendUntilServed(
      target,
      value === undefined ? { method: "DELETE", headers } : { body: { set: value }, headers },
    );
    assert.ok(response.status < 300, response.body);
    this.expected.set(target, value);
    this.read(target);
  }

  read(target) {
    const { cluster } = this;
    const options = { headers: cluster.pick(["", "dayfly-fresh: best-effort\n"]) };
    const response = this.sendUntilServed(target, options);
    assert.equal(valueOf(response), this.expected.get(target), `${target} at ${cluster.nowMs} ms`);
  }

  /**
   * A broker that falls silent during a bootstrap counts as slow at first, and the clients retry.
   */
  sendUntilServed(target, options) {
    const { cluster } = this;
    const endMs = cluster.nowMs + SILENCE_MS;
    for (;;) {
      const response = this.send(target, options);
      const isEarly = response.json?.error?.code === "not_yet" && cluster.broker.mode === "silent";
      if (!isEarly || cluster.nowMs >= endMs) return response;
      cluster.run(100);
    }
  }

  increment() {
    const response = this.send(COUNTER, INCREMENT);
    assert.ok(response.status === 200 || this.cluster.broker.mode !== "open", response.body);
    this.counts.attempted++;
    this.counts.acknowledged += response.status === 200;
  }

  step(step) {
    const { cluster } = this;
    const choice = cluster.below(20);
    if (choice < 2) cluster.broker.setMode(cluster.pick(["open", "open", "cut", "silent"]));
    else if (choice < 3 && cluster.broker.mode === "open") cluster.broker.dropConnections();
    else if (choice < 6) cluster.run(cluster.pick([5, 80, 300, 700, 1500]));
    else if (choice < 7) this.increment();
    else if (choice < 14) this.write(step);
    else this.read(`/v1/data/lwwregister/${cluster.below(3)}`);
  }

  /** Checks that the store alone passes every write on to a new replica. */
  finish() {
    const { cluster, counts } = this;
    this.instances.forEach((it) => it.drop());
    cluster.broker.setMode("open");
    cluster.run(10);
    cluster.instance({ "idle-ms": "60000" }).send(COUNTER);
    const node = cluster.resident();
    for (const [target, value] of this.expected) assert.equal(valueOf(node.send(target)), value);
    const total = valueOf(node.send(COUNTER));
    assert.ok(counts.acknowledged <= total && total <= counts.attempted, `${total} of ${JSON.stringify(counts)}`);
  }
}

test("the instances of one store act as one replica under seeded faults", async (t) => {
  const reached = new Set();
  for (let seed = FIRST_SEED; seed < FIRST_SEED + SEEDS; seed++) {
    await t.test(`seed ${seed}`, () => {
      const scenario = new Scenario(seed);
      scenario.increment();
      for (let step = 0; step < STEPS; step++) scenario.step(step);
      scenario.finish();
      scenario.reached.forEach((situation) => reached.add(situation));
    });
  }
  assert.equal(reached.size, 6, [...reached].join());
});
