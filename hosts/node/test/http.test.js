import assert from "node:assert/strict";
import { generateKeyPairSync, sign } from "node:crypto";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { get } from "node:http";
import { createConnection } from "node:net";
import { test } from "node:test";
import { transformSync } from "esbuild";
import express from "express";
import { Dayfly as Client } from "../../../clients/js/src/index.js";
import { eventually, makeToken, serve, TOKEN_KEYS, up } from "../../../clients/js/test/servers.js";
import { open, scratchDirectory } from "./databases.js";

async function statusOf(/** @type {string} */ url, headers = {}) {
  const [response] = await once(get(url, { headers }), "response");
  return response.destroy().statusCode;
}

test("by default, only local programs and pages are served", async (t) => {
  const db = await open(t);
  const url = await db.listen(0);
  assert.match(url, /^http:\/\/127\.0\.0\.1:/);
  assert.equal(await statusOf(`${url}/v1/status`), 200);
  assert.equal(await statusOf(`${url}/v1/status`, { origin: "https://other.example" }), 403);
  assert.equal(await statusOf(`${url}/v1/status`, { host: "other.example" }), 403);
  await assert.rejects(new Client(url).lwwregister("a").set("x".repeat(5 << 20)), { code: "body_too_large" });
  await assert.rejects(db.listen(new URL(url).host), { code: "EADDRINUSE" });
  await assert.rejects(db.listen("nonsense"), /expected PORT or ADDRESS:PORT/);
});

test("with token keys, HTTP requests need a token and local calls do not", async (t) => {
  const db = await open(t, { tokenKeys: TOKEN_KEYS });
  const url = await db.listen(0);
  await db.gcounter("a/n").increment();
  await assert.rejects(new Client(url).gcounter("a/n").get(), { code: "no_token" });
  const client = new Client(url, { token: makeToken("--may", "read", "--prefix", "a/") });
  assert.equal(await client.gcounter("a/n").get(), 1);
  await assert.rejects(client.gcounter("b/n").get(), { code: "forbidden" });
});

test("without access control, the handler is closed and only loopback is listened on", async (t) => {
  const db = await open(t);
  const client = new Client(`${await serve(t, express().use("/db", db.handler))}/db`);
  await assert.rejects(client.gcounter("n").increment(), { code: "forbidden", message: /makeKey/ });
  await assert.rejects(db.listen("0.0.0.0:0"), /makeKey/);
  await assert.rejects((await open(t, { allowHost: "db.example" })).listen(0), /makeKey/);
  assert.equal(await new Client(await db.listen(0)).gcounter("n").get(), 0);
});

test("the handler serves remote watches from an Express application", async (t) => {
  const db = await open(t, { allowAnonymous: true });
  const url = await serve(t, express().use("/db", db.handler).use("/late", express.json(), db.handler));
  const client = new Client(`${url}/db`);
  const watches = [client.gcounter("n").watch(), client.gcounter("n").watch()];
  for (const watch of watches) assert.equal((await watch.next()).value, 0);
  await db.gcounter("n").increment();
  for (const watch of watches) assert.equal((await watch.next()).value, 1);
  for (const watch of watches) await watch.return();
  await assert.rejects(new Client(`${url}/late`).gcounter("n").increment(), /before body parsers/);
  await db.close();
  assert.equal(await statusOf(`${url}/db/v1/status`), 503);
});

test("the web console has the binary's files and headers, and needs no token", async (t) => {
  const db = await open(t, { tokenKeys: TOKEN_KEYS });
  const [url, native] = [await serve(t, express().use("/db", db.handler)), await up(t, "--replicas", "1")];
  const load = async (address) => {
    const response = await fetch(address);
    const headers = ["content-type", "content-security-policy", "x-content-type-options", "cache-control"];
    return [response.status, headers.map((name) => response.headers.get(name)), await response.text()];
  };
  for (const path of ["/", "/page/main.js", "/page/page.css", "/page/icon.svg", "/client/api/database.js"]) {
    const [status, headers, text] = await load(native.url + path);
    const compact = path.endsWith(".js") ? transformSync(text, { minifyWhitespace: true }).code : text;
    assert.deepEqual(await load(`${url}/db${path}`), [status, headers, compact]);
  }
  assert.equal((await fetch(`${url}/db?a`)).url, `${url}/db/`);
  for (const path of ["/page/", "/page/policy.txt", "/client/..%2Fpackage.json", "/v1/status"]) {
    assert.ok([401, 404].includes(await statusOf(`${url}/db${path}`)), path);
  }
});

test("a closed stream frees its slot", async (t) => {
  const db = await open(t, { watches: 1 });
  const url = `${await db.listen(0)}/v1/data/gcounter/n`;
  const headers = { accept: "text/event-stream" };
  const watch = db.gcounter("n").watch();
  await watch.next();
  assert.equal(await statusOf(url, headers), 503);
  await watch.return();
  for (const _ of [1, 2]) await eventually(async () => assert.equal(await statusOf(url, headers), 200));
});

test("a closed connection frees the slots of its pipelined streams", async (t) => {
  const db = await open(t, { watches: 2 });
  const url = new URL(`${await db.listen(0)}/v1/data/gcounter/n`);
  const socket = createConnection(Number(url.port), url.hostname);
  socket.write(`GET ${url.pathname} HTTP/1.1\r\nhost: localhost\r\naccept: text/event-stream\r\n\r\n`.repeat(2));
  await once(socket, "data");
  socket.destroy();
  const watch = db.gcounter("n").watch();
  await watch.next();
  await eventually(async () => assert.equal(await statusOf(url.href, { accept: "text/event-stream" }), 200));
  await watch.return();
});

test("an identity provider's keys are read from a URL or a file", async (t) => {
  const { publicKey, privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
  const jwks = JSON.stringify({ keys: [{ ...publicKey.export({ format: "jwk" }), kid: "k" }] });
  const claims = { iss: "issuer", aud: "app", sub: "ada", exp: Math.floor(Date.now() / 1000) + 3600 };
  const encode = (/** @type {object} */ part) => Buffer.from(JSON.stringify(part)).toString("base64url");
  const signed = `${encode({ alg: "RS256", kid: "k" })}.${encode(claims)}`;
  const token = `${signed}.${sign("sha256", signed, privateKey).toString("base64url")}`;
  const file = `${scratchDirectory()}/jwks.json`;
  writeFileSync(file, jwks);
  for (const tokenJwks of [file, await serve(t, (_, response) => response.end(jwks))]) {
    const db = await open(t, { tokenJwks, tokenIssuer: "issuer", tokenAudience: "app", tokenRules: "users/{sub}/" });
    const client = new Client(await db.listen(0), { token });
    assert.equal(await client.gcounter("users/ada/n").increment(), 1);
    await assert.rejects(client.gcounter("users/bob/n").get(), { code: "forbidden" });
  }
});
