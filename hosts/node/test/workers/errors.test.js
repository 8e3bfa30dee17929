// Cloudflare's error contract, and a home whose storage has been emptied.

import assert from "node:assert/strict";
import { test } from "node:test";
import { eventually } from "../../../../clients/js/test/servers.js";
import { Dayfly } from "../../generated/client/src/index.js";
import { awaitLocalReads } from "./fixtures.js";
import { deploy, OPEN } from "./workerd.js";

const OVERLOADED = { message: "Durable Object is overloaded.", overloaded: true, retryable: true };
const NO_REQUESTS_LEFT = { message: "Exceeded allowed volume of requests in Durable Objects free tier." };

/** Returns how many requests to the home an action makes. */
async function requestsOf(isolate, action) {
  const total = ({ request, readLog, fetch }) => request + readLog + fetch;
  const before = total(await isolate.run("counts"));
  await action();
  return total(await isolate.run("counts")) - before;
}

test("an overloaded home or a used-up quota is not retried", async (t) => {
  const { edge } = await deploy(t, { vars: { ...OPEN, DAYFLY_MAX_STALENESS_MS: 0 } });
  await awaitLocalReads(edge);
  for (const [homeError, cause] of [
    [OVERLOADED, /is overloaded/],
    [NO_REQUESTS_LEFT, /quota.*free tier/],
  ]) {
    await edge.run("fault", { homeError });
    const overHttp = () => new Dayfly(edge.url).gcounter("n").increment();
    for (const call of [() => edge.run("increment", "n"), () => edge.run("hitUrgently"), overHttp]) {
      assert.equal(await requestsOf(edge, () => assert.rejects(call(), cause)), 1);
    }
  }
  assert.ok((await requestsOf(edge, () => edge.run("getLocally", "n").catch(() => {}))) <= 2);
  await edge.run("fault", { homeError: null });
  assert.equal(await edge.run("increment", "n"), 1);
});

test("a passing storage error is retried, and a lasting one is named", async (t) => {
  const { home } = await deploy(t);
  for (let errors = 1; errors <= 6; errors++) {
    await home.run("evict");
    await home.run("get", "n");
    await home.run("fault", { storageErrors: Array(errors).fill("too many concurrent storage operations") });
    assert.equal(await home.run("increment", "n"), errors);
  }
  await home.run("evict");
  await home.run("get", "n");
  await home.run("fault", { storageErrors: Array(1000).fill("Exceeded allowed rows written in the free tier.") });
  await assert.rejects(home.run("increment", "n"), /a quota or limit of Cloudflare is used up: Exceeded allowed rows/);
  await home.run("fault", { storageErrors: [] });
  assert.equal(await eventually(() => home.run("increment", "n")), 7);
});

for (const REPLICA of [false, true]) {
  test(`a session outlives the home's storage, ${REPLICA ? "with" : "without"} an isolate replica`, async (t) => {
    const { home, edge } = await deploy(t, { vars: { ...OPEN, REPLICA } });
    // Without a loss timeout, only the home's word can end the wait.
    const overHttp = new Dayfly(edge.url, { lossTimeoutMs: Infinity }).gcounter("n");
    assert.deepEqual([await edge.run("increment", "n"), await overHttp.increment()], [1, 2]);
    const session = await edge.run("sessionToken");
    await home.run("empty");
    await home.run("evict");
    assert.deepEqual(await edge.run("incrementAndGet", "n"), [1, 1]);
    assert.equal(await home.run("getWith", { session }, "n"), 1);
    await assert.rejects(overHttp.increment(), { code: "session_lost", outcome: "refused" });
    assert.equal(await overHttp.increment(), 2);
  });
}

test("a home is ready while it rests, and after it has been evicted", async (t) => {
  const { home, edge } = await deploy(t, { vars: OPEN });
  const readiness = async () => (await fetch(`${edge.url}/readyz`, { headers: { authorization: "any" } })).status;
  for (let round = 0; round < 3; round++) {
    assert.deepEqual([await readiness(), await edge.run("get", "n"), await readiness()], [200, 0, 200]);
    await home.run("evict");
  }
});
