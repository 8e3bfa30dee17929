// Requests to a bucket. The name hook.invalid reaches only the proxies of this test.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import http from "node:http";
import https from "node:https";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import { promisify } from "node:util";
import { eventually, TEST_TIMEOUT_MS } from "../../../clients/js/test/servers.js";
import { ConnectionPool, IDLE_MAX_MS } from "../src/connection-pool.js";
import { fetchResponse } from "../src/outbound.js";
import { scratchDirectory } from "./databases.js";
import { createCertificate, listen } from "./http-servers.js";

const { caFile, identity } = createCertificate(scratchDirectory());
const GET = {
  method: "GET",
  headers: [["x-amz-content-sha256", "0"]],
  body: Buffer.alloc(0),
  timeoutMs: TEST_TIMEOUT_MS,
  readBytes: 1 << 24,
};

/** Echoes the body with the status in the path, or misbehaves as the path says. */
async function respond(request, response) {
  const name = request.url.split("/").at(-1);
  if (name === "silent") return;
  if (name === "reset") return request.socket.destroy();
  if (name === "truncated")
    return response.writeHead(200, { "content-length": 9 }).write("a", () => response.destroy());
  if (name === "endless") return response.write(Buffer.alloc(1 << 20));
  if (name === "early") return response.writeHead(412).end();
  if (request.method === "PUT" && !request.headers["content-length"]) return response.writeHead(411).end();
  const body = await buffer(request);
  response.writeHead(Number(name), { etag: '"1"', date: "today", location: "/there", other: "1" }).end(body);
}

function createServer(scheme) {
  const server = scheme === "https" ? https.createServer(identity, respond) : http.createServer(respond);
  return Object.assign(server, { keepAliveTimeout: 0 });
}

async function startBucket(t, scheme = "http", proxyScheme = undefined) {
  const [server, pool, sockets] = [createServer(proxyScheme ?? scheme), new ConnectionPool(), []];
  t.after(() => pool.clear());
  server.on("connection", (socket) => sockets.push(socket));
  server.on("connect", (_request, socket) => {
    socket.write("HTTP/1.1 200 OK\r\n\r\n", () => createServer(scheme).emit("connection", socket));
  });
  const address = await listen(t, server);
  const origin = `${scheme}://${proxyScheme ? "hook.invalid" : address}`;
  const variables = { AWS_CA_BUNDLE: caFile, ALL_PROXY: proxyScheme && `${proxyScheme}://${address}` };
  const send = (path, request = {}, stop = new AbortController()) =>
    fetchResponse({ ...GET, url: `${origin}/${path}`, ...request }, { variables, pool }, stop);
  const allClosed = () => eventually(async () => assert.ok(sockets.every((socket) => socket.destroyed)));
  return { server, pool, sockets, origin, variables, send, allClosed };
}

for (const [scheme, proxy] of [["http"], ["https"], ["http", "http"], ["https", "http"], ["https", "https"]]) {
  const route = proxy ? `${scheme} through an ${proxy} proxy` : scheme;

  test(`${route}: connections are reused until the pool is cleared`, async (t) => {
    const { send, sockets, pool, allClosed } = await startBucket(t, scheme, proxy);
    const body = randomBytes(1 << 20);
    assert.ok(body.equals((await send(200, { method: "PUT", body, readBytes: body.length })).body));
    const headers = 'location: /there\netag: "1"\ndate: today\n';
    assert.deepEqual(await send(304), { status: 304, headers, body: Buffer.alloc(0) });
    assert.equal((await send(200, { method: "PUT" })).status, 200);
    assert.equal((await send(412, { method: "PUT", body: Buffer.from("a"), readBytes: 0 })).status, 412);
    assert.equal((await send(204, { method: "DELETE", readBytes: 0 })).status, 204);
    assert.equal(sockets.length, 1);
    for (let round = 0; round < 12; round++) await Promise.all([send(200), send(304), send(404)]);
    assert.equal(sockets.length, 3);
    pool.clear();
    await allClosed();
  });

  test(`${route}: only an open request keeps the process alive`, async (t) => {
    const { origin, variables } = await startBucket(t, scheme, proxy);
    const script = `
      import { ConnectionPool } from "./connection-pool.js";
      import { fetchResponse } from "./outbound.js";
      const request = { ...${JSON.stringify(GET)}, url: "${origin}/200", body: Buffer.alloc(0) };
      const policy = { variables: ${JSON.stringify(variables)}, pool: new ConnectionPool() };
      const get = async () => (await fetchResponse(request, policy, new AbortController())).status;
      console.log([await get(), await get()].join());`;
    const options = { cwd: new URL("../src", import.meta.url), timeout: TEST_TIMEOUT_MS };
    const { stdout } = await promisify(execFile)(process.execPath, ["--input-type=module", "-e", script], options);
    assert.equal(stdout, "200,200\n");
  });
}

test("other requests use neither the pool nor AWS_CA_BUNDLE", async (t) => {
  const { send, allClosed } = await startBucket(t);
  await send(200, { headers: [] });
  await allClosed();
  await assert.rejects((await startBucket(t, "https")).send(200, { headers: [] }), /SELF_SIGNED/);
});

test("an untrusted server and an unreadable bundle are errors", async (t) => {
  const { send, variables } = await startBucket(t, "https");
  variables.AWS_CA_BUNDLE = "";
  await assert.rejects(send(200), /SELF_SIGNED/);
  variables.AWS_CA_BUNDLE = `${caFile}.absent`;
  await assert.rejects(send(200), /cannot read a PEM certificate/);
});

test("an unfinished exchange closes its connection and is not retried", async (t) => {
  const { send, sockets, allClosed } = await startBucket(t);
  const exchanges = [
    () => assert.rejects(send("reset"), /ECONNRESET/),
    () => assert.rejects(send("truncated"), /ECONNRESET/),
    () => assert.rejects(send("silent", { timeoutMs: 50 }), /within 0.05 s/),
    () => assert.rejects(send("endless", { timeoutMs: 50 }), /within 0.05 s/),
    () => send("endless", { readBytes: 10 }),
    async () => assert.equal((await send("early", { method: "PUT", body: Buffer.alloc(64 << 20) })).status, 412),
  ];
  for (const exchange of exchanges) {
    await send(200);
    await exchange();
    await allClosed();
  }
  assert.equal(sockets.length, exchanges.length);
});

test("a request can be stopped while it connects", async (t) => {
  const { send, server } = await startBucket(t, "https", "http");
  const [stop, tunnel] = [new AbortController(), once(server.removeAllListeners("connect"), "connect")];
  const rejected = assert.rejects(send(200, {}, stop), /no response/);
  const [, socket] = await tunnel;
  stop.abort();
  await Promise.all([rejected, once(socket.resume(), "end")]);
  socket.destroy();

  const [direct, stopAtOnce] = [await startBucket(t), new AbortController()];
  const response = direct.send(200, {}, stopAtOnce);
  stopAtOnce.abort();
  await assert.rejects(response, /no response/);
});

test("a request on an idle connection can be stopped before it is sent", async (t) => {
  const [{ send }, stop] = [await startBucket(t), new AbortController()];
  await send(200);
  // Unlike a promise's callback, a timer lets the request's error come before its next step.
  const response = new Promise((resolve) => {
    setTimeout(() => {
      resolve(send(200, {}, stop));
      stop.abort();
    });
  });
  await assert.rejects(response, /no response/);
});

test("one failure closes the other idle connections", async (t) => {
  const { send, allClosed } = await startBucket(t);
  await Promise.all([send(200), send(200), send(200)]);
  await assert.rejects(send("reset"), /ECONNRESET/);
  await allClosed();
});

test("a connection is not reused after a long freeze", async (t) => {
  const { send, sockets } = await startBucket(t);
  await send(200);
  const later = Date.now() + IDLE_MAX_MS + 1;
  t.mock.method(Date, "now", () => later);
  await send(200);
  await send(200);
  assert.equal(sockets.length, 2);
});
