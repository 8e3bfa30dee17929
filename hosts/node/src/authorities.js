// The certificate authorities that TLS connections trust.

import { X509Certificate } from "node:crypto";
import { existsSync, readFileSync } from "node:fs";
import { loadTls } from "./lazy.cjs";

/** Returns Node's authorities plus those in the files, or undefined if there are no files. */
export function authorities(/** @type {(string | undefined)[]} */ files) {
  const added = files.flatMap((path) => (path ? [readAuthority(path)] : []));
  if (added.length === 0) return undefined;
  // Node ignores this variable for a connection that has its own list.
  const extra = process.env.NODE_EXTRA_CA_CERTS;
  if (extra && existsSync(extra)) added.push(readFileSync(extra, "utf8"));
  return [...loadTls().rootCertificates, ...added];
}

/**
 * Reads a PEM file of certificate authorities. Node would silently ignore an invalid one.
 * @param {string} path
 */
function readAuthority(path) {
  try {
    const pem = readFileSync(path, "utf8");
    void new X509Certificate(pem);
    return pem;
  } catch (cause) {
    const message = `cannot read a PEM certificate from ${path}: ${/** @type {Error} */ (cause).message}`;
    throw Object.assign(new Error(message), { code: "INVALID_CA" });
  }
}
