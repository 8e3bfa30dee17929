// One module-level client serves overlapping requests, although each one's I/O ends with it.

import assert from "node:assert/strict";
import { test } from "node:test";
import { eventually, up } from "../../../../clients/js/test/servers.js";
import { times } from "./fixtures.js";
import { deploy } from "./workerd.js";

async function overHttp(t, date) {
  const { url } = await up(t, "--replicas", "1");
  return deploy(t, { main: "client-worker.js", hasHome: false, date, vars: { URL: url } });
}

const DEPLOYMENTS = {
  "the HTTP client": (t) => overHttp(t),
  "the HTTP client with an old compatibility date": (t) => overHttp(t, "2024-09-23"),
  "a binding": (t) => deploy(t),
  "an isolate replica": (t) => deploy(t, { vars: { REPLICA: true } }),
};

for (const [name, start] of Object.entries(DEPLOYMENTS)) {
  test(name, async (t) => {
    const { edge, home: other } = await start(t);

    await t.test("overlapping waits end separately", async () => {
      const waits = [];
      for (const action of ["until", "until", "watch", "watch"]) {
        waits.push(edge.run(action, `k${waits.length}`, 1));
        await other.run("call", "gcounter", "waiting", "until", waits.length);
      }
      for (const [index, wait] of waits.entries()) {
        await other.run("increment", `k${index}`);
        assert.equal(await wait, 1);
      }
    });

    await t.test("concurrent requests read their writes", async () => {
      for (const [written, read] of await times(40, () => edge.run("incrementAndGet", "n"))) assert.ok(read >= written);
      assert.equal(await edge.run("get", "n"), 40);
    });

    await t.test("a session is shared, and its logout is final", async () => {
      const id = await edge.run("session", "create", { user: "anna" });
      assert.deepEqual(await other.run("session", "get", id), { user: "anna" });
      await other.run("session", "destroy", id);
      await edge.run("session", "set", id, { user: "anna", theme: "dark" });
      assert.equal(await edge.run("session", "get", id), null);
    });

    await t.test("a limiter allows exactly its limit", async () => {
      const decisions = await times(30, (index) => (index % 2 ? edge : other).run("hit", "anna"));
      assert.equal(decisions.filter(Boolean).length, 10);
    });

    await t.test("the OpenFeature provider sees each change", async () => {
      for (const size of [1, 2]) {
        await other.run("call", "lwwregister", "flags/size", "set", size);
        await eventually(async () => assert.equal(await edge.run("flag", "size"), size));
      }
    });
  });
}
