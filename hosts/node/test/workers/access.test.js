import assert from "node:assert/strict";
import { test } from "node:test";
import { makeToken, TOKEN_KEYS } from "../../../../clients/js/test/servers.js";
import { Dayfly } from "../../generated/client/src/index.js";
import { WorkerSettings } from "../../workers/settings.js";
import { awaitLocalReads } from "./fixtures.js";
import { deploy, OPEN } from "./workerd.js";

const COUNTER = "/v1/data/gcounter/n";
const WRITE = { method: "POST", body: '{"increment":1}' };

test("by default, only the binding has access", async (t) => {
  const { edge } = await deploy(t, { vars: { REPLICA: true, DAYFLY_TOKEN_KEYS: " " } });
  await edge.run("increment", "n");
  await awaitLocalReads(edge);
  for (const init of [{}, WRITE]) {
    for (const [path, cause] of [
      [COUNTER, /DAYFLY_TOKEN_KEYS/],
      ["/metrics", /DAYFLY_TOKEN_KEYS/],
      ["/dayfly-log/main/head", /DAYFLY_S3_SECRET/],
    ]) {
      const response = await fetch(edge.url + path, init);
      assert.equal(response.status, 403);
      assert.match(await response.text(), cause);
    }
  }
  assert.deepEqual([await edge.run("get", "n"), await edge.run("getWith", { name: "other" }, "n")], [1, 0]);
});

test("tokens apply at an isolate replica too, and outrank anonymous access", async (t) => {
  const vars = { REPLICA: true, DAYFLY_TOKEN_KEYS: TOKEN_KEYS, DAYFLY_ALLOW_ANONYMOUS: true };
  const { edge } = await deploy(t, { vars });
  await edge.run("increment", "n");
  await awaitLocalReads(edge);
  const status = async (init) => (await fetch(edge.url + COUNTER, init)).status;
  const headers = { authorization: `Bearer ${makeToken("--may", "read")}` };
  assert.equal(await status({ headers }), 200);
  assert.equal((await edge.run("counts")).fetch, 0);
  assert.deepEqual([await status({}), await status(WRITE), await status({ ...WRITE, headers })], [401, 401, 403]);
  assert.equal(await status({ headers: { ...headers, origin: "https://other.example" } }), 403);
  const metrics = (may) =>
    fetch(`${edge.url}/metrics`, { headers: { authorization: `Bearer ${makeToken("--may", may)}` } });
  assert.equal((await metrics("read")).status, 403);
  assert.match(await (await metrics("admin")).text(), /^dayfly_keys{.*} 1$/m);
});

test("requests without a token do not reach the home", async (t) => {
  const origin = "https://shop.example";
  const { edge, restart } = await deploy(t, { vars: { DAYFLY_TOKEN_KEYS: TOKEN_KEYS, DAYFLY_ALLOW_ORIGIN: origin } });
  const status = async (path, init) => (await fetch(edge.url + path, init)).status;
  const preflight = (from) => ({
    method: "OPTIONS",
    headers: { origin: from, "access-control-request-method": "POST" },
  });
  const denied = await fetch(edge.url + COUNTER, { ...WRITE, headers: { origin } });
  assert.deepEqual([denied.status, denied.headers.get("access-control-allow-origin")], [401, origin]);
  assert.deepEqual([await status(COUNTER, preflight(origin)), await status(COUNTER, preflight("null"))], [204, 403]);
  assert.deepEqual([await status("/healthz"), await status("/other"), await status("/dayfly-log/")], [200, 401, 403]);
  assert.equal((await edge.run("counts")).fetch, 0);
  for (let count = 0; count < 20; count++) assert.equal(await status("/readyz"), 200);
  assert.ok((await edge.run("counts")).fetch < 5);

  await restart({ vars: {} });
  for (let count = 0; count < 20; count++) assert.equal(await status(COUNTER), 403);
  assert.ok((await edge.run("counts")).fetch < 5);
});

test("a Worker accepts its own pages, also under a base path", async (t) => {
  const { edge } = await deploy(t, { vars: { DAYFLY_TOKEN_KEYS: TOKEN_KEYS, BASE_PATH: "/db/" } });
  const token = makeToken("--may", "read,write");
  const post = (path, origin) =>
    edge.run("fromPage", `https://shop.example${path}`, {
      ...WRITE,
      headers: { origin, authorization: `Bearer ${token}` },
    });
  assert.equal(await post(`/db${COUNTER}`, "https://shop.example"), 200);
  assert.equal(await post(`/db${COUNTER}`, "https://other.example"), 403);
  for (const outside of ["", "/dbx", "/other/db"])
    assert.equal(await post(outside + COUNTER, "https://shop.example"), 404);
  const counter = new Dayfly(`${edge.url}/db`, { token }).gcounter("n");
  assert.deepEqual(await Promise.all([counter.until(2), counter.increment()]), [2, 2]);
  await assert.rejects(edge.run("getWith", { basePath: "db" }, "n"), /basePath must be/);
});

test("a wrong setting is named, and changes no data", async (t) => {
  const { edge, restart } = await deploy(t);
  await edge.run("increment", "n");
  const wrong = {
    DAYFLY_STORE_MIB: 64,
    DAYFLY_BROKER: "amqp://127.0.0.1",
    DAYFLY_ALLOW_ANONYMOUS: "no",
    DAYFLY_S3_SECRET: "short",
    DAYFLY_RETENTION: "long",
  };
  for (const [name, value] of Object.entries(wrong)) {
    await restart({ vars: { ...OPEN, [name]: value } });
    assert.equal((await fetch(edge.url + COUNTER, WRITE)).ok, false);
    await assert.rejects(edge.run("getWith", { deadlineMs: 1000 }, "n"), new RegExp(name));
  }
  await restart();
  await assert.rejects(edge.run("getWith", { replicas: true }, "n"), /replicas/);
  assert.equal(await edge.run("get", "n"), 1);
});

test("keys that are given as a binding are not ignored", () => {
  const binding = new Map();
  assert.match(new WorkerSettings({ DAYFLY_CLUSTER_KEYS: binding }).problem(), /DAYFLY_CLUSTER_KEYS.*not a binding/);
  assert.equal(new WorkerSettings({ DAYFLY_HOME: binding }).problem(), undefined);
});
