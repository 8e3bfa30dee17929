import assert from "node:assert/strict";
import { test } from "node:test";
import { makeToken, nodes, TOKEN_KEYS, up } from "../../clients/js/test/servers.js";
import { browse, ROOT, serveDirectory } from "./browser.js";

for (const [place, signal] of [
  ["page", "SIGKILL"],
  ["worker", "SIGSTOP"],
]) {
  test(`the client in a ${place} of another origin counts and watches through a ${signal}`, async (t) => {
    const servers = await nodes(t, 2, "--token-keys", TOKEN_KEYS);
    const site = await serveDirectory(t, `${ROOT}/clients/js/src`);
    let scope = await (await browse(t))(site);
    if (place === "worker") {
      const spawn = () => void (self.worker = new Worker("/index.js", { type: "module" }));
      [scope] = await Promise.all([scope.waitForEvent("worker"), scope.evaluate(spawn)]);
    }
    const before = async ([site, token, ...urls]) => {
      const { Dayfly } = await import(`${site}/index.js`);
      self.db = new Dayfly(urls, { token, timeoutMs: 2000, deadlineMs: 90_000 });
      await self.db.gcounter("a/b").increment(2n ** 60n);
      self.watch = self.db.gcounter("a/b").watch({ silenceMs: 1000 });
      await self.watch.next();
      return self.db.session.export();
    };
    const after = async () => {
      for (let done = 0; done < 5; done++) await self.db.gcounter("a/b").increment();
      for await (const value of self.watch) if (value >= 2n ** 60n + 5n) return value;
    };
    const token = makeToken("--may", "read,write,watch");
    assert.match(await scope.evaluate(before, [site, token, ...servers.map(({ url }) => url)]), /^01\w{34}/);
    servers[0].signal(signal);
    assert.equal(await scope.evaluate(after), 2n ** 60n + 5n);
  });
}

test("the client in a page of another origin reports lost writes once", async (t) => {
  const server = await up(t);
  const site = await serveDirectory(t, `${ROOT}/clients/js/src`);
  const page = await (await browse(t))(site);
  const write = async ([site, url]) => {
    const { Dayfly } = await import(`${site}/index.js`);
    // The loss timeout is longer than the deadline, so only evidence can lead to a report.
    self.counter = new Dayfly(url, { deadlineMs: 90_000, lossTimeoutMs: 900_000 }).gcounter("n");
    await self.counter.increment();
  };
  await page.evaluate(write, [site, server.url]);
  await server.kill();
  await up(t, "--listen", new URL(server.url).host);
  const read = () => self.counter.get().catch(({ code }) => code);
  assert.deepEqual([await page.evaluate(read), await page.evaluate(read)], ["session_lost", 0]);
});
