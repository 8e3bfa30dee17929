// The certificate authorities that TLS connections trust.

import { X509Certificate } from "node:crypto";
import { readFileSync, statSync } from "node:fs";
import { loadTls } from "./lazy.cjs";

const CONTEXTS_MAX = 8;
/** @type {Map<string, import("node:tls").SecureContext>} */
const contexts = new Map();

/**
 * Returns a TLS context that also trusts the files. It is cached until one of them changes, because
 * parsing the roots blocks the event loop.
 * @param {string | undefined} caFile
 * @param {string | undefined} sslCertFile Skipped if unusable: it may be set for another program.
 * @param {string} [awsCaBundle]
 */
export function secureContext(caFile, sslCertFile, awsCaBundle) {
  if (!caFile && !sslCertFile && !awsCaBundle) return undefined;
  const key = JSON.stringify([caFile, sslCertFile, awsCaBundle].map((path) => path && [path, changedAt(path)]));
  if (!contexts.has(key)) {
    const ca = authorities([caFile, awsCaBundle, sslCertFile && isUsable(sslCertFile) ? sslCertFile : undefined]);
    if (contexts.size >= CONTEXTS_MAX) contexts.clear();
    contexts.set(key, loadTls().createSecureContext({ ca }));
  }
  return contexts.get(key);
}

function changedAt(/** @type {string} */ path) {
  try {
    return statSync(path).ctimeMs;
  } catch {
    return undefined;
  }
}

function isUsable(/** @type {string} */ path) {
  try {
    return Boolean(readAuthority(path));
  } catch {
    return false;
  }
}

/** Returns Node's authorities plus those in the files, or undefined if there are no files. */
export function authorities(/** @type {(string | undefined)[]} */ files) {
  const added = files.flatMap((path) => (path ? [readAuthority(path)] : []));
  return added.length === 0 ? undefined : [...loadTls().getCACertificates(), ...added];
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
