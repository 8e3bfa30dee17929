// Runs the retry cases that this client shares with the Python client. The file describes its format.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { Dayfly } from "dayfly";
import { Sessions } from "dayfly/sessions";
import { useVirtualClock } from "./virtual-clock.js";

const { responses, cases } = JSON.parse(readFileSync(new URL("../../../tests/fixtures/retries.json", import.meta.url)));
const TIMEOUT_MS = 5000;
/** The virtual clock adds fractions, so its differences are not exact. */
const ROUNDING_MS = 1e-6;

const limiter = (db) => db.limiter("limit", { limit: 10, windowMs: 60_000 });
const CALLS = {
  increment: (db, options) => db.gcounter("n").increment(1, options),
  get: (db) => db.gcounter("n").get(),
  peek: (db) => limiter(db).peek("n"),
  reset: (db) => limiter(db).reset("n"),
  logout: (db) => new Sessions(db).destroy("0".repeat(48)),
};

/** Serves the responses of a case, and records the requests. */
class Script {
  requests = [];
  isOver = false;

  constructor(scenario, clock) {
    this.scenario = scenario;
    this.clock = clock;
  }

  fetch = async (address, { headers, signal }) => {
    const { hostname, pathname: path } = new URL(address);
    const request = { url: hostname[0], path, headers, began: this.clock.now(), ended: this.clock.now() };
    const { attempts, afterwards } = this.scenario;
    const name = attempts[this.requests.push(request) - 1]?.gets ?? afterwards?.[request.url];
    const { failure, takesMs, ...response } = responses[this.isOver ? "ok" : (name ?? "bad_value")];
    if (takesMs) await new Promise((resolve) => this.clock.startTimer(resolve, takesMs));
    if (failure === "timeout") await new Promise((resolve) => signal.addEventListener("abort", resolve));
    request.ended = this.clock.now();
    const code = failure === "refused" ? "ECONNREFUSED" : "ECONNRESET";
    if (failure) throw new TypeError("fetch failed", { cause: { code } });
    return toResponse(response);
  };
}

function toResponse({ status, code, message = code, body, text, headers }) {
  const all = new Headers(text === undefined ? { "dayfly-replica": "replica", ...headers } : headers);
  const content = text ?? JSON.stringify(body ?? { error: { code, message } });
  return { status, ok: status < 300, headers: all, text: async () => content };
}

function assertWithin(ms, [least, most], what) {
  assert.ok(ms >= least - ROUNDING_MS && ms <= most + ROUNDING_MS, `${what} took ${ms} ms, not ${least} to ${most}`);
}

function checkAttempts({ attempts, afterwards, call, options }, requests) {
  const urls = (list) => list.map(({ url }) => url).join("");
  assert.equal(urls(afterwards ? requests.slice(0, attempts.length) : requests), urls(attempts));
  const firstKey = options?.idempotencyKey ?? requests[0].headers["idempotency-key"] ?? "a key";
  for (const [at, { path, key = call !== "get" && call !== "peek", retry = false, pauseMs }] of attempts.entries()) {
    const { headers, began, path: sentPath } = requests[at];
    if (path) assert.equal(sentPath, path);
    assert.equal(headers["idempotency-key"], key ? firstKey : undefined, `the key of attempt ${at}`);
    assert.equal("dayfly-retry" in headers, retry, `the mark of attempt ${at}`);
    assertWithin(began - (requests[at - 1]?.ended ?? 0), pauseMs ?? [0, 0], `the pause before attempt ${at}`);
  }
}

for (const scenario of cases) {
  test(scenario.name, async (t) => {
    const clock = useVirtualClock(t);
    const script = new Script(scenario, clock);
    const { idempotencyKey, ...options } = scenario.options ?? {};
    const urls = [...scenario.urls].map((letter) => `http://${letter}.invalid`);
    const db = new Dayfly(urls, { ...options, timeoutMs: TIMEOUT_MS, fetch: script.fetch });
    const { reason } = await clock.run(CALLS[scenario.call](db, { idempotencyKey }));
    checkAttempts(scenario, script.requests);
    assert.deepEqual(reason ? { code: reason.code, outcome: reason.outcome } : "ok", scenario.result);
    if (scenario.elapsedMs) assertWithin(clock.now(), scenario.elapsedMs, "the call");
    if (!scenario.nextUrl) return;
    script.isOver = true;
    await clock.run(db.gcounter("n").get());
    assert.equal(script.requests.at(-1).url, scenario.nextUrl);
  });
}
