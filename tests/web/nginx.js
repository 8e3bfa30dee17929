// Runs a real nginx on loopback, which is stopped when its test finishes.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { eventually, freePort } from "../../clients/js/test/servers.js";

/** @typedef {import("node:test").TestContext} TestContext */

const EXAMPLE = new URL("../../packaging/examples/nginx.conf", import.meta.url);

/**
 * Starts nginx from packaging/examples/nginx.conf, in front of two nodes.
 *
 * @param {TestContext} t
 * @param {string[]} urls The URLs of the two nodes.
 * @param {{locations?: string, tls?: boolean}} options `locations` is added to the server block.
 * @returns {Promise<{origin: string, url: string, certificate: string}>} `url` is the database's
 *   base URL, and `certificate` the path of the server's self-signed certificate.
 */
export async function nginx(t, urls, { locations = "", tls = false } = {}) {
  assert.equal(urls.length, 2);
  const { address, directory } = await run(t, (address, directory) => {
    makeCertificate(directory);
    let text = readFileSync(EXAMPLE, "utf8");
    for (const [shipped, own] of [
      ["127.0.0.1:8081", new URL(urls[0]).host],
      ["127.0.0.1:8082", new URL(urls[1]).host],
      [tls ? "listen 443" : "listen 443 ssl http2", `listen ${address}`],
      ["/etc/ssl/example.com", directory],
      ["# Add your application's locations here.", locations],
    ]) {
      assert.ok(text.includes(shipped), `the example no longer contains ${shipped}`);
      text = text.replaceAll(shipped, () => own);
    }
    return text;
  });
  const origin = `${tls ? "https" : "http"}://${address}`;
  return { origin, url: `${origin}/db`, certificate: `${directory}/fullchain.pem` };
}

/** Starts an nginx with default settings apart from `locations`, and returns its origin. */
export async function defaultNginx(/** @type {TestContext} */ t, /** @type {string} */ locations) {
  const { address } = await run(t, (address) => `server { listen ${address}; ${locations} }`);
  return `http://${address}`;
}

/**
 * @param {TestContext} t
 * @param {(address: string, directory: string) => string} configure Returns the `http` block's content.
 */
async function run(t, configure) {
  const directory = mkdtempSync(`${tmpdir()}/dayfly-nginx-`);
  const address = `127.0.0.1:${await freePort()}`;
  const paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((kind) => `${kind}_temp_path ${kind};`);
  writeFileSync(
    `${directory}/nginx.conf`,
    `daemon off; master_process off; pid pid; events {}
     http { access_log off; ${paths.join(" ")}\n${configure(address, directory)}\n}`,
  );
  // Debian installs nginx in a directory that is only on root's PATH.
  const env = { PATH: `${process.env.PATH}:/usr/sbin` };
  const child = spawn("nginx", ["-p", directory, "-e", "stderr", "-c", "nginx.conf"], { env });
  const closed = once(child, "close");
  t.after(async () => {
    child.kill("SIGKILL");
    await closed;
    rmSync(directory, { recursive: true });
  });
  let log = "";
  child.stderr.on("data", (bytes) => (log += bytes));
  // nginx writes this file once it listens.
  await eventually(() => assert.ok(existsSync(`${directory}/pid`) || child.exitCode !== null));
  assert.equal(child.exitCode, null, `nginx did not start: ${log}`);
  return { address, directory };
}

function makeCertificate(/** @type {string} */ directory) {
  const line = `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=test
    -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE -keyout privkey.pem -out fullchain.pem`;
  execFileSync("openssl", line.split(/\s+/), { cwd: directory, stdio: "pipe" });
}
