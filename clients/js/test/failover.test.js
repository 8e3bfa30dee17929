import assert from "node:assert/strict";
import { test } from "node:test";
import { Dayfly } from "dayfly";
import { eventually, nodes, TEST_TIMEOUT_MS } from "./servers.js";

const client = (servers, options) =>
  new Dayfly(
    servers.map(({ url }) => url),
    { deadlineMs: TEST_TIMEOUT_MS, ...options },
  );

test("counts are exact although responses are lost and a node is killed", async (t) => {
  const servers = await nodes(t, 2);
  let responses = 0;
  const lossy = async (url, init) => {
    const response = await fetch(url, init);
    if (++responses === 150) servers[0].kill();
    if (responses % 7 === 0) throw new Error("the response was lost");
    return response;
  };
  const counter = client(servers, { fetch: lossy, grouping: false }).gcounter("n");
  const count = async () => {
    for (let done = 0; done < 50; done++) await counter.increment();
  };
  await Promise.all(Array.from({ length: 8 }, count));
  await eventually(async () => assert.equal(await counter.get(), 400));
});

test("counts are exact although a node thaws with requests that were repeated elsewhere", async (t) => {
  const servers = await nodes(t, 2);
  // Without its signal a request stays open, so the frozen node still handles it later.
  const requests = [];
  const stubborn = (url, init) => requests[requests.push(fetch(url, { ...init, signal: null })) - 1];
  const counter = client(servers, { timeoutMs: 1000, fetch: stubborn }).gcounter("n");
  servers[0].signal("SIGSTOP");
  await Promise.all(Array.from({ length: 20 }, () => counter.increment()));
  servers[0].signal("SIGCONT");
  // The first attempts share a request, and each retry has its own.
  assert.ok((await Promise.all(requests)).length >= 21);
  const values = () => Promise.all(servers.map((server) => client([server]).gcounter("n").get()));
  await eventually(async () => assert.deepEqual(await values(), [20, 20]));
});

test("a watch and a wait move on from a killed and a frozen node, and repeat nothing", async (t) => {
  const servers = await nodes(t, 3);
  const writer = client([servers[2]]).gcounter("n");
  const connected = new Set();
  const noting = (url, init) => fetch(url, init).then((response) => (connected.add(new URL(url).origin), response));
  const watch = client(servers, { fetch: noting }).gcounter("n").watch({ silenceMs: 1500 });
  const reached = client(servers, { timeoutMs: 2000 }).gcounter("n").until(2);
  assert.equal((await watch.next()).value, 0);
  for (const [at, signal] of ["SIGKILL", "SIGSTOP"].entries()) {
    servers[at].signal(signal);
    const next = watch.next();
    await eventually(() => assert.ok(connected.has(servers[at + 1].url)));
    await writer.increment();
    assert.equal((await next).value, at + 1);
  }
  await watch.return();
  assert.equal(await reached, 2);
});

test("a session carries concurrent writes to a node that lags", async (t) => {
  const servers = await nodes(t, 3, "--confirm", "local", "--burst-ms", "1000");
  let turn = 0;
  const balanced = (url, init) => fetch(url.replace(servers[0].url, servers[turn++ % 2].url), init);
  const db = client([servers[0]], { fetch: balanced, idempotency: false });
  for (const total of [10, 20, 30]) {
    await Promise.all(Array.from({ length: 10 }, () => db.gcounter("n").increment()));
    assert.equal(await client([servers[2]], { session: db.session.export() }).gcounter("n").get(), total);
  }
});
