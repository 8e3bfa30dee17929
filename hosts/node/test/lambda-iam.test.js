// Runs the recipe for a function URL with AWS_IAM, against a gateway that checks signatures as AWS
// documents them.

import assert from "node:assert/strict";
import { createHash, createHmac } from "node:crypto";
import { mkdirSync, symlinkSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { serve, TEST_TIMEOUT_MS, up } from "../../../clients/js/test/servers.js";
import { scratchDirectory } from "./databases.js";
import { blocks, linkPackages } from "./pages.js";
import { ROOT } from "./tarball.js";

const SECRET = "made-up-secret";
const AUTHORIZATION = /\/(\d+\/eu-west-1\/lambda\/aws4_request), SignedHeaders=(.*), Signature=(.*)/;

const sha256 = (data) => createHash("sha256").update(data).digest("hex");
const encode = (text) =>
  encodeURIComponent(text).replace(/[!'()*]/g, (it) => `%${it.charCodeAt(0).toString(16).toUpperCase()}`);

function isSigned({ method, url, headers }, body) {
  const [, scope, names, signature] = AUTHORIZATION.exec(headers.authorization);
  const [path, query] = url.split("?");
  const pairs = Array.from(new URLSearchParams(query), (pair) => pair.map(encode).join("=")).sort();
  const lines = names.split(";").map((name) => `${name}:${headers[name]}\n`);
  const parts = [method, path.split("/").map(encode).join("/"), pairs.join("&"), lines.join(""), names, sha256(body)];
  const text = ["AWS4-HMAC-SHA256", headers["x-amz-date"], scope, sha256(parts.join("\n"))].join("\n");
  const step = (key, part) => createHmac("sha256", key).update(part).digest();
  return [...scope.split("/"), text].reduce(step, `AWS4${SECRET}`).toString("hex") === signature;
}

test("the recipe for AWS_IAM signs every kind of request", async (t) => {
  const { url } = await up(t, "--replicas", "1");
  const gateway = await serve(t, async (request, response) => {
    const body = Buffer.concat(await request.toArray());
    if (!isSigned(request, body)) return response.writeHead(403).end();
    const { method, headers } = request;
    const upstream = await fetch(url + request.url, { method, headers, body: body.length > 0 ? body : undefined });
    response.writeHead(upstream.status, Object.fromEntries(upstream.headers)).end(await upstream.text());
  });
  Object.assign(process.env, {
    AWS_ACCESS_KEY_ID: "MADEUP",
    AWS_SECRET_ACCESS_KEY: SECRET,
    AWS_SESSION_TOKEN: "t",
    AWS_REGION: "eu-west-1",
    AWS_EC2_METADATA_DISABLED: "true",
    DAYFLY_URL: gateway,
  });
  const cwd = scratchDirectory();
  mkdirSync(`${cwd}/node_modules`);
  symlinkSync(`${ROOT}/../../clients/js`, `${cwd}/node_modules/dayfly`);
  linkPackages(cwd, "@aws-crypto", "@aws-sdk", "@smithy");
  const [recipe] = blocks("docs/guides/lambda-iam.md");
  writeFileSync(`${cwd}/db.mjs`, recipe.replace("{ fetch:", `{ deadlineMs: ${TEST_TIMEOUT_MS}, fetch:`));
  const { db } = await import(`${cwd}/db.mjs`);
  for (const key of ["visits", "a/b c+é&=%(*)", "a:b@c"]) {
    assert.deepEqual([await db.gcounter(key).increment(2), await db.gcounter(key).get()], [2, 2]);
    await db.gcounter(key).delete();
  }
});
