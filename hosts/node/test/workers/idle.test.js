// These tests mostly wait: workerd evicts an object after 10 s without work, as Cloudflare does.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { eventually, serve } from "../../../../clients/js/test/servers.js";
import { deploy, OPEN } from "./workerd.js";

describe("an idle home", { concurrency: true }, () => {
  it("hibernates, and sets no second alarm", async (t) => {
    const { home, edge } = await deploy(t);
    await edge.run("increment", "n");
    await edge.run("call", "gcounter", "brief", "increment", 1, { expiresIn: 20 });
    await eventually(async () => assert.equal((await home.run("counts")).alarms, 1));
    assert.equal((await home.run("counts")).starts, 2);
    assert.equal((await home.run("inspect")).alarm, null);
    assert.deepEqual([await edge.run("get", "n"), await edge.run("get", "brief")], [1, 0]);
  });

  it("hibernates after its watchers have disconnected", async (t) => {
    const { home, edge } = await deploy(t, { vars: OPEN });
    const stop = new AbortController();
    await fetch(`${edge.url}/v1/data/gcounter/n`, { headers: { accept: "text/event-stream" }, signal: stop.signal });
    await edge.run("abandon", 2000, "watch", "n", 100);
    const finished = edge.run("watch", "n", 1);
    await edge.run("call", "gcounter", "waiting", "until", 1);
    stop.abort();
    for (let count = 0; count < 3; count++) await edge.run("increment", "n");
    await finished;
    // Its alarms start the home again, if that has hibernated.
    await edge.run("call", "trigger", "never", "define", { when: when("never"), write: [increment("fired")] });
    await eventually(async () => assert.ok((await home.run("counts")).starts > 1));
  });

  it("does not hold a long poll for minutes", async (t) => {
    const { edge } = await deploy(t, { vars: OPEN });
    const init = { headers: { prefer: "wait=600" }, signal: AbortSignal.timeout(90_000) };
    assert.match(await (await fetch(`${edge.url}/v1/data/gcounter/n?until=1`, init)).text(), /not_yet/);
  });

  for (const [name, fail] of [
    ["failed", (response) => response.writeHead(500).end()],
    ["was interrupted", () => {}],
  ]) {
    it(`retries a call that ${name} before a kill, without a request`, async (t) => {
      const keys = [];
      let respond = fail;
      const url = await serve(t, (request, response) => {
        keys.push(request.headers["idempotency-key"]);
        respond(response);
      });
      const { home, edge, restart } = await deploy(t, { vars: { DAYFLY_TRIGGER_HOSTS: [new URL(url).host] } });
      await edge.run("call", "trigger", "goal", "define", { when: when("n"), call: { url } });
      await edge.run("increment", "n");
      await eventually(() => assert.ok(keys.length > 0));
      await restart();
      const [first] = keys.splice(0);
      respond = (response) => response.end();
      await eventually(() => assert.deepEqual(keys, [first]));
      await eventually(async () => assert.equal((await home.run("call", "trigger", "goal", "get")).state, "done"));
    });
  }
});

const when = (key) => ({ type: "gcounter", key, until: 1 });
const increment = (key) => ({ type: "gcounter", key, increment: 1 });
