import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { Readable } from "node:stream";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";
import { effect, reactive, readonly, ref } from "@vue/reactivity";
import { Dayfly } from "dayfly";
import { proxy, snapshot } from "valtio/vanilla";
import { eventually, makeToken, nodes, serve, setting, TEST_TIMEOUT_MS, TOKEN_KEYS, up } from "./servers.js";

const TIMEOUTS = { timeoutMs: TEST_TIMEOUT_MS, deadlineMs: TEST_TIMEOUT_MS };
const times = (count, make) => Array.from({ length: count }, (_, at) => make(at));
const next = async (watch) => (await watch.next()).value;
const nextOfAll = (watches) => Promise.all(watches.map(next));
const end = (watches) => Promise.all(watches.map((watch) => watch.return()));

/** A proxy that counts open requests. With `status`, it acts like a server without `/v1/watch`. */
async function relay(t, target, status) {
  const seen = { open: 0, polls: 0, streams: 0, changes: 0 };
  seen.url = await serve(t, async (request, response) => {
    const [stop, { method, headers }] = [new AbortController(), request];
    seen.open++;
    response.on("close", () => (seen.open--, stop.abort()));
    const isStream = request.url === "/v1/watch" && headers.accept === "text/event-stream";
    const isPoll = request.url === "/v1/watch" && !isStream;
    [seen.polls, seen.streams] = [seen.polls + isPoll, seen.streams + isStream];
    if (isPoll && status) return response.writeHead(status).end('{"error":{"code":"no_such_path","message":""}}');
    try {
      const body = method === "GET" ? undefined : Buffer.concat(await request.toArray());
      const result = await fetch(target + request.url, { method, headers, body, signal: stop.signal });
      if (isPoll && result.ok) seen.changes += (await result.clone().json()).changes.length;
      response.writeHead(result.status, Object.fromEntries(result.headers)).flushHeaders();
      for await (const chunk of result.body ?? []) {
        if (isStream && seen.buffersStreams) continue;
        if (isStream) seen.changes += Buffer.from(chunk).toString().split('{"index":').length - 1;
        response.write(chunk);
      }
      response.end();
    } catch {
      response.destroy();
    }
  });
  return seen;
}

test("watches", async (t) => {
  const { url } = await up(t, "--token-keys", TOKEN_KEYS);
  const token = makeToken("--may", "all");
  const client = (at, options) => new Dayfly(at, { token, ...TIMEOUTS, ...options });
  const writer = client(url);
  const command = (at, line) =>
    promisify(execFile)(setting("DAYFLY"), ["watch", "--url", at, "--token", token, ...line.split(" ")]);

  await t.test("share one connection with views and until, and receive only changes", async (t) => {
    await writer.view("total").define({ from: { prefix: "many/" }, steps: [{ sum: "/value" }] });
    const seen = await relay(t, url);
    const db = client(seen.url, { session: writer.session.export() });
    const total = db.view("total").watch();
    assert.equal(await next(total), 0);
    const watches = times(500, (at) => db.gcounter(`many/${at}`).watch());
    assert.deepEqual(await nextOfAll(watches), Array(500).fill(0));
    const results = [next(watches[7]), next(total), ...times(10, () => db.gcounter("many/7").until(2))];
    await eventually(() => assert.equal(seen.open, 1));
    await writer.gcounter("many/7").increment(2);
    assert.deepEqual(await Promise.all(results), Array(12).fill(2));
    assert.equal(seen.changes, 512);
    await assert.rejects(db.gcounter("many/7").until(3, { deadlineMs: 50 }), { code: "not_yet" });
    await writer.view("total").delete();
    await assert.rejects(total.next(), { code: "no_such_view" });
    await end(watches);
    await eventually(() => assert.equal(seen.open, 0));
  });

  await t.test("need no request per change, and see a value that returns to an earlier one", async (t) => {
    const seen = await relay(t, url);
    const [db, register] = [client(seen.url), writer.lwwregister("streamed/3")];
    const watches = times(10, (at) => db.lwwregister(`streamed/${at}`).watch());
    await nextOfAll(watches);
    for (const value of [...times(50, (at) => at + 1), null, 1]) {
      const [received] = await Promise.all([next(watches[3]), value ? register.set(value) : register.delete()]);
      assert.equal(received, value);
      // No consumer waits while this one works.
      await setTimeout(40);
    }
    assert.ok(seen.polls + seen.streams < 20, `${seen.polls} polls and ${seen.streams} streams`);
    await end(watches);
  });

  await t.test("poll behind a proxy that buffers streams", async (t) => {
    const seen = Object.assign(await relay(t, url), { buffersStreams: true });
    const db = client(seen.url);
    const watches = times(2, () => db.gcounter("buffered").watch());
    await nextOfAll(watches);
    let count = 0;
    const receiveIncrement = async () => {
      count++;
      const [values] = await Promise.all([nextOfAll(watches), writer.gcounter("buffered").increment()]);
      assert.deepEqual(values, [count, count]);
    };
    while (seen.streams === 0) await receiveIncrement();
    for (let round = 0; round < 3; round++) await receiveIncrement();
    assert.equal(seen.streams, 1);
    await end(watches);
  });

  await t.test("exceed the limits of one request and one response", async () => {
    const value = "x".repeat(60_000);
    await writer.lwwregister("large").set(value);
    const watches = times(1100, (at) => writer.lwwregister(at < 80 ? "large" : "none").watch());
    assert.deepEqual(
      await nextOfAll(watches),
      times(1100, (at) => (at < 80 ? value : null)),
    );
    await end(watches);
  });

  await t.test("continue beside a forbidden, an invalid and a slow one", async () => {
    const db = client(url, { token: makeToken("--may", "watch", "--prefix", "own/") });
    const [fast, slow] = times(2, () => db.gcounter("own/n").watch());
    await Promise.all([
      nextOfAll([fast, slow]),
      assert.rejects(db.gcounter("other").watch().next(), { status: 403, code: "forbidden", message: /other/ }),
      assert.rejects(db.watch({ limit: 0 }).next(), { code: "bad_request" }),
    ]);
    for (let done = 0; done < 3; done++) assert.equal(await writer.gcounter("own/n").increment(), await next(fast));
    assert.equal(await next(slow), 3);
    await writer.gcounter("own/n").increment(1, { expiresIn: 1 });
    for await (const value of fast) if (value === 0) break;
    await slow.return();
  });

  for (const status of [403, 404]) {
    await t.test(`use a stream each if /v1/watch responds with ${status}`, async (t) => {
      const seen = await relay(t, url, status);
      const counter = client(seen.url).gcounter(`old/${status}`);
      const [watches, reached] = [times(3, () => counter.watch()), counter.until(1)];
      assert.deepEqual(await nextOfAll(watches), [0, 0, 0]);
      await counter.increment();
      assert.deepEqual([await nextOfAll(watches), await reached, seen.polls], [[1, 1, 1], 1, 1]);
      await end(watches);
    });
  }

  await t.test("of the dayfly command follow several keys, and outlive one that fails", async () => {
    const running = command(url, "gset cli/a gset cli/b --view none --count 3");
    const stdout = 'gset cli/a\t[]\ngset cli/b\t[]\ngset cli/b\t["x"]\n';
    const ended = assert.rejects(running, { code: 4, stdout, stderr: /stopped watching view none/ });
    await once(running.child.stdout, "data");
    await writer.gset("cli/b").add(["x"]);
    await ended;
    await assert.rejects(command(url, "gset a b"), { code: 2, stderr: /each key needs its own type/ });
  });

  for (const count of [1, 3]) {
    await t.test(`(${count}) retry a failing token callback until their deadline`, async () => {
      const errors = [];
      const flaky = async () => (errors.length < 2 * count ? Promise.reject(new Error("offline")) : token);
      const db = client(url, { token: flaky, onRetry: ({ code }) => errors.push(code) });
      const watches = times(count, () => db.gset("none").watch());
      assert.deepEqual([await nextOfAll(watches), errors], [times(count, () => []), Array(2 * count).fill("no_token")]);
      await end(watches);
      const broken = client(url, { token: () => Promise.reject(new Error("offline")), deadlineMs: 100 });
      await Promise.all(times(count, () => assert.rejects(broken.gset("none").watch().next(), /offline/)));
    });

    for (const [name, stop] of Object.entries({
      return: (watch) => watch.return(),
      throw: (watch) => assert.rejects(watch.throw(new RangeError()), RangeError),
      abort: (_, controller) => controller.abort(),
      "the end of a Node stream": (watch) => once(Readable.from(watch).destroy(), "close"),
    })) {
      await t.test(`(${count}) stop waiting and disconnect on ${name}`, async (t) => {
        const [seen, controller] = [await relay(t, url), new AbortController()];
        const db = client(seen.url);
        const watches = times(count, () => db.gset("none").watch({ signal: controller.signal }));
        await nextOfAll(watches);
        const pending = watches.map((watch) => watch.next());
        await eventually(() => assert.equal(seen.open, 1));
        await Promise.all(watches.map((watch) => stop(watch, controller)));
        assert.ok((await Promise.all(pending)).every(({ done }) => done));
        await eventually(() => assert.equal(seen.open, 0));
      });
    }
  }

  await t.test("ask for a token again if the callback returns one that is no longer valid", async () => {
    const tokens = [token, "expired", token];
    const db = client(url, { token: () => tokens.shift() ?? token });
    const watches = times(2, () => db.gcounter("renewed").watch());
    await nextOfAll(watches);
    await writer.gcounter("renewed").increment();
    assert.deepEqual([await nextOfAll(watches), tokens], [[1, 1], []]);
    await end(watches);
  });

  for (const [name, wrap] of Object.entries({
    "Vue's reactive": (value) => reactive({ value }).value,
    "Vue's readonly ref": (value) => readonly(ref(value)).value,
    "a Valtio proxy": (value) => proxy({ value }).value,
    "a Valtio snapshot": (value) => snapshot(proxy({ value })).value,
  })) {
    await t.test(`and all other calls work inside ${name}`, async () => {
      const db = wrap(client(url));
      const [set, view] = [wrap(db.orset(name)), wrap(db.view(name))];
      const watch = wrap(set.watch());
      assert.deepEqual(await next(watch), []);
      await set.add(wrap([{ a: 1 }]), wrap({ expiresIn: 600 }));
      await view.define(wrap({ from: { prefix: name }, steps: [{ count: true }] }));
      assert.deepEqual([await next(watch), ...(await db.read([set])).values], [[{ a: 1 }], [{ a: 1 }]]);
      assert.equal(await view.until(1), 1);
      assert.equal((await wrap(db.limiter(`limit ${name}`, { limit: 1, windowMs: 60_000 })).hit("a")).allowed, true);
      assert.match(db.session.export(), /^01/);
      await watch.return();
    });
  }

  await t.test("and writes do not rerun the Vue effect that started them", async () => {
    const [state, writes] = [reactive({ db: client(url) }), []];
    effect(() => writes.push(state.db.gcounter("effect").increment()));
    assert.deepEqual([await writes[0], writes.length], [1, 1]);
  });
});

test("shared watches move on from a killed and a frozen node, and repeat nothing", async (t) => {
  const servers = await nodes(t, 3);
  const db = new Dayfly(
    servers.map(({ url }) => url),
    { ...TIMEOUTS, timeoutMs: 2000 },
  );
  const watches = times(3, () => db.gcounter("n").watch({ silenceMs: 2000 }));
  assert.deepEqual(await nextOfAll(watches), [0, 0, 0]);
  const writer = new Dayfly(servers[2].url, TIMEOUTS).gcounter("n");
  for (const [at, signal] of ["SIGKILL", "SIGSTOP"].entries()) {
    servers[at].signal(signal);
    const [values] = await Promise.all([nextOfAll(watches), writer.increment()]);
    assert.deepEqual(values, Array(3).fill(at + 1));
  }
  await end(watches);
});
