// Tests both clients and the CLI behind a real nginx and behind a stand-in for API Gateway.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { request } from "node:http";
import { test } from "node:test";
import { promisify } from "node:util";
import { Dayfly } from "../../clients/js/src/index.js";
import { eventually, nodes, serve, setting, up } from "../../clients/js/test/servers.js";
import { defaultNginx, nginx } from "./nginx.js";

const NAMES = ["/about", "a//b", "a/", "x/../y", ".", "..", "50%", "%41", "why?", "a#b", "a+b &c='", "a\\b;c", "u:@ü"];
const DEADLINE = { deadlineMs: 90_000 };

/** @type {(program: string, ...args: string[]) => Promise<string>} */
const run = async (program, ...args) => (await promisify(execFile)(program, args)).stdout.trim();
/** @type {(url: string, ...args: string[]) => Promise<string>} */
const cli = (url, ...args) => run(setting("DAYFLY"), ...args, "--url", url, "--timeout", "90");

/** Runs Python statements for each `name`, with a client `db`. */
function python(/** @type {string} */ url, /** @type {string} */ statements, names = [""]) {
  const client = "dayfly.Client(sys.argv[1], timeout=300, deadline=300)";
  const script = `import dayfly, sys\ndb = ${client}\nfor name in sys.argv[2:]: ${statements}`;
  return run(setting("DAYFLY_TEST_PYTHON"), "-c", script, url, ...names);
}

/**
 * Each client's way to increment the counters with the given names.
 * @type {((url: string, names: string[]) => Promise<unknown>)[]}
 */
const INCREMENTS = [
  (url, names) => Promise.all(names.map((name) => new Dayfly(url).gcounter(name).increment())),
  (url, names) => python(url, "db.gcounter(name).increment()", names),
  async (url, names) => {
    for (const name of names) await cli(url, "update", "gcounter", name, "increment");
  },
];

/** Asserts that the database consists of exactly these counters, each with the value `count`. */
async function assertCounters(/** @type {string} */ url, /** @type {string[]} */ names, count = 3) {
  const { values } = await (await fetch(`${url}/v1/data`)).json();
  assert.deepEqual(new Map(values.map(({ key, value }) => [key, value])), new Map(names.map((name) => [name, count])));
}

/**
 * Starts a proxy to `url` and returns its URL.
 * @param {import("node:test").TestContext} t
 * @param {string} url
 * @param {(target: string, headers: object) => string} rewrite Returns the path and query to forward.
 */
function gateway(t, url, rewrite) {
  return serve(t, (incoming, outgoing) => {
    const { method, headers } = incoming;
    const forwarded = request(url, { method, path: rewrite(incoming.url, headers), headers, agent: false });
    forwarded.on("response", (response) => response.pipe(outgoing.writeHead(response.statusCode, response.headers)));
    incoming.pipe(forwarded).on("error", () => outgoing.destroy());
  });
}

/** Starts proxies that alter paths. */
const DECODING = {
  nginx: async (t, url) => `${await defaultNginx(t, `location /db/ { proxy_pass ${url}/; }`)}/db`,
  // An HTTP API decodes the path, cuts it off at a question mark, and decodes it again.
  "API Gateway": (t, url) =>
    gateway(t, url, (target) =>
      target.replace(/^[^?]*/, (path) => encodeURI(unescape(decodeURIComponent(path).split("?")[0]))),
    ),
};

for (const [kind, startProxy] of Object.entries(DECODING)) {
  test(`names are kept behind ${kind}, which decodes paths`, async (t) => {
    const [node] = await nodes(t, 1);
    const url = await startProxy(t, node.url);
    for (const increment of INCREMENTS) await increment(url, NAMES);
    await assertCounters(node.url, NAMES);

    const db = new Dayfly(url, DEADLINE);
    for (const name of NAMES) {
      assert.equal(await db.gcounter(name).until(3), 3);
      await db.view(name).define({ from: { type: "orset", key: name } });
      const key = { type: "gcounter", key: name };
      await db.trigger(name).define({ when: { ...key, until: 9 }, write: [{ ...key, increment: 1 }] });
      for (const what of ["view", "trigger"])
        assert.equal(JSON.parse(await cli(url, what, "get", name, "--json"))[what], name);
      assert.equal(await cli(url, "watch", "gcounter", name, "--count", "1"), "3");
    }
    await python(url, "assert db.gcounter(name).until(3) == next(db.gcounter(name).watch()) == 3", NAMES);
    await python(url, "db.view(name).delete(); db.trigger(name).delete(); db.gcounter(name).delete()", NAMES);
    for (const list of ["keys", "views", "triggers"]) {
      assert.deepEqual((await (await fetch(`${node.url}/v1/${list}`)).json())[list], []);
    }
  });
}

test("events pass a default nginx without being buffered", async (t) => {
  const url = await defaultNginx(t, `location / { proxy_pass ${(await up(t)).url}; }`);
  const signal = AbortSignal.timeout(90_000);
  const response = await fetch(`${url}/v1/data/gcounter/n`, { headers: { accept: "text/event-stream" }, signal });
  await new Dayfly(url).gcounter("n").increment(7);
  let text = "";
  for await (const chunk of response.body) if ((text += Buffer.from(chunk)).includes('"value":7')) break;
  assert.match(text, /"value":7/);
});

test("long waits are split into polls that end before a proxy times out", async (t) => {
  const [node] = await nodes(t, 1);
  const polls = { js: [], python: [], until: [], exists: [] };
  const url = await gateway(t, node.url, (target, headers) => {
    polls[/gcounter\/(\w+)/.exec(target)?.[1]]?.push(Number(/wait=(\d+)/.exec(headers.prefer)[1]));
    // End each poll early, as if its time had passed.
    headers.prefer = "wait=0";
    return target;
  });
  const waits = Promise.all([
    new Dayfly(url, { timeoutMs: 600_000, deadlineMs: 600_000 }).gcounter("js").until(1),
    python(url, "print(db.gcounter('python').until(1, timeout=600))"),
    cli(url, "get", "gcounter", "until", "--until", "1", "--wait", "600"),
    cli(url, "get", "gcounter", "exists", "--wait", "600"),
  ]);
  await eventually(() => assert.ok(Object.values(polls).every(({ length }) => length >= 3)));
  for (const key of Object.keys(polls)) await new Dayfly(node.url).gcounter(key).increment();
  assert.deepEqual((await waits).map(Number), [1, 1, 1, 1]);
  assert.ok(Math.max(...Object.values(polls).flat()) <= 25, JSON.stringify(polls));
});

test("the example configuration", async (t) => {
  const servers = await nodes(t, 2);
  const urls = servers.map(({ url }) => url);
  const { url } = await nginx(t, urls);

  await t.test("keeps names in the path, for any HTTP client", async () => {
    for (const name of NAMES.filter((name) => !name.startsWith("."))) {
      const init = { method: "POST", body: '{"increment":1}' };
      const response = await fetch(`${url}/v1/data/gcounter/${encodeURIComponent(name)}`, init);
      assert.equal((await response.json()).key, name);
    }
  });

  await t.test("serves the console, large requests and TLS", async () => {
    assert.match(await (await fetch(url)).text(), /page\/main\.js/);
    const body = '[{"type":"gcounter","key":"large","increment":1}]'.padEnd(2 ** 20 + 1);
    assert.ok((await fetch(`${url}/v1/batch`, { method: "POST", body })).headers.has("dayfly-replica"));
    const tls = await nginx(t, urls, { tls: true });
    assert.equal(await cli(tls.url, "update", "gcounter", "tls", "increment", "--ca-file", tls.certificate), "1");
  });

  await t.test("keeps writes and watches going when a node dies", async () => {
    // Consecutive requests alternate between the nodes, so one of these streams will break.
    const watches = urls.map(() => new Dayfly(url, DEADLINE).gcounter("/n").watch());
    for (const watch of watches) await watch.next();
    const counter = new Dayfly(url, DEADLINE).gcounter("/n");
    for (let done = 0; done < 10; done++) {
      if (done === 5) await servers[0].kill();
      assert.equal(await counter.increment(), done + 1);
    }
    for (const watch of watches) for await (const value of watch) if (value === 10) break;
    for (const _ of urls) assert.equal((await fetch(`${url}/readyz`)).status, 200);
  });
});
