// A server cannot tell the client's two transports apart, and neither can the application.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { request as httpRequest } from "node:http";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { brotliCompressSync, constants, createGzip, deflateSync, gzipSync } from "node:zlib";
import { Dayfly } from "dayfly";
import { LONG_TIMEOUTS } from "./partition.js";
import { makeToken, serve, TOKEN_KEYS, up } from "./servers.js";

const TRANSPORTS = { fetch: { fetch }, "node:http": {} };
const VALUE = Array.from({ length: 5000 }, (_, index) => `é${index}`);
const JSON_BODY = Buffer.from(JSON.stringify({ value: VALUE }));

/** Returns the requests of some calls as a server sees them, and whether `fetch` sent each. */
async function requestsOf(t, options) {
  const [requests, usedFetch] = [[], new Set()];
  const url = await serve(t, async (request, response) => {
    const { host, "sec-fetch-mode": mode, ...headers } = request.headersDistinct;
    const body = Buffer.concat(await request.toArray()).toString();
    usedFetch.add(mode !== undefined);
    // The preferences hold the time that is left, which varies.
    headers.prefer = headers.prefer?.map((text) => text.replace(/[\d.]+/g, "N"));
    requests.push({ method: request.method, target: request.url, isOwnHost: url === `http://${host}`, headers, body });
    response.end('{"value":1}');
  });
  const db = new Dayfly(`${url}/base`, { ...LONG_TIMEOUTS, token: "secret", ...options });
  const register = db.lwwregister("a/ü");
  await register.get();
  await register.set("Zoë", { idempotencyKey: "set" });
  await register.delete({ idempotencyKey: "delete" });
  await db.view("total").define({ from: { prefix: "" } }, { idempotencyKey: "define" });
  await db.status();
  return { requests, usedFetch: [...usedFetch] };
}

const OWN_HEADERS = { "USER-Agent": "café/1", "Accept-Encoding": "identity", "Cache-Control": "no-store", Host: "a" };
for (const [name, headers, expected] of [
  ["the default headers", undefined, [["node"], ["gzip, deflate"]]],
  ["the application's headers", OWN_HEADERS, [["café/1"], ["identity"]]],
]) {
  test(`both transports send the same requests, with ${name}`, async (t) => {
    const withFetch = await requestsOf(t, { headers, fetch });
    const withNode = await requestsOf(t, { headers });
    assert.deepEqual([withFetch.usedFetch, withNode.usedFetch], [[true], [false]]);
    assert.deepEqual(withNode.requests, withFetch.requests);
    for (const { headers } of withNode.requests) {
      assert.deepEqual([headers["user-agent"], headers["accept-encoding"]], expected);
    }
  });
}

test("under OpenTelemetry, a write keeps its access token and its idempotency key", async (t) => {
  const { url } = await up(t, "--replicas", "1", "--token-keys", TOKEN_KEYS);
  const writes = [];
  const gateway = await serve(t, (request, response) => {
    const { method, headers } = request;
    const losesResponse = method === "POST" && writes.push(headers["x-traced"]) === 1;
    const forwarded = httpRequest(url + request.url, { method, headers }, (reply) => {
      if (losesResponse) reply.resume().on("end", () => response.destroy());
      else reply.pipe(response.writeHead(reply.statusCode, reply.headers));
    });
    request.pipe(forwarded);
  });
  const app = fileURLToPath(new URL("traced-app.cjs", import.meta.url));
  const { stdout } = await promisify(execFile)(process.execPath, [app, gateway, makeToken("--may", "read,write")]);
  assert.equal(stdout.trim(), "1");
  assert.deepEqual(writes.slice(0, 2), ["true", "true"]);
});

/** Reads a register from a server that sends `body`. Rejects with the error of the first attempt. */
async function read(t, options, coding, body, status = 200) {
  const url = await serve(t, (_, response) => response.writeHead(status, { "content-encoding": coding }).end(body));
  const stop = new AbortController();
  const call = { signal: stop.signal, onRetry: (error) => stop.abort(error) };
  const reading = new Dayfly(url, { ...LONG_TIMEOUTS, ...options }).lwwregister("a").get(call);
  return reading.catch((error) => Promise.reject(stop.signal.reason ?? error));
}

const COMPRESSORS = [
  ["gzip", gzipSync],
  ["deflate", deflateSync],
  ["br", brotliCompressSync],
];

for (const [transport, options] of Object.entries(TRANSPORTS)) {
  test(`${transport} decodes compressed responses`, async (t) => {
    for (const [coding, compress] of COMPRESSORS) {
      assert.deepEqual(await read(t, options, coding, compress(JSON_BODY)), VALUE, coding);
    }
    assert.equal(await read(t, options, "gzip", undefined, 204), null);
    const error = gzipSync('{"error":{"code":"forbidden","message":"no"}}');
    await assert.rejects(read(t, options, "gzip", error, 403), { code: "forbidden" });
  });

  test(`${transport} rejects truncated and corrupt responses`, async (t) => {
    for (const [coding, compress] of COMPRESSORS) {
      const whole = compress(JSON_BODY);
      const code = options.fetch ? "bad_answer" : "unreachable";
      await assert.rejects(read(t, options, coding, whole.subarray(0, whole.length / 2)), { code });
      await assert.rejects(read(t, options, coding, Buffer.alloc(20, 255)), { code: "unreachable" });
    }
    await assert.rejects(read(t, options, "unknown", gzipSync(JSON_BODY)), { code: "bad_answer" });
  });
}

test("a watch works through a gateway that compresses every response", async (t) => {
  const { url } = await up(t, "--replicas", "1");
  const gateway = await serve(t, (request, response) => {
    const forwarded = httpRequest(url + request.url, { method: request.method, headers: request.headers }, (reply) => {
      const { "content-length": _, ...headers } = reply.headers;
      response.writeHead(reply.statusCode, { ...headers, "content-encoding": "gzip" });
      reply.pipe(createGzip({ flush: constants.Z_SYNC_FLUSH })).pipe(response);
    });
    request.pipe(forwarded.on("error", () => response.destroy()));
  });
  const counter = new Dayfly(gateway, LONG_TIMEOUTS).gcounter("n");
  await counter.increment();
  const values = [];
  for await (const value of counter.watch()) {
    if (values.push(value) === 3) break;
    await counter.increment();
  }
  assert.deepEqual(values, [1, 2, 3]);
});
