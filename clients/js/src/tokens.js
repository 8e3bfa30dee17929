// Makes access tokens and their keys with Web Crypto. The API is documented in tokens.d.ts.

import { checkOptions } from "./base/error.js";

/** @typedef {import("../tokens.js").Grant} Grant */

const RIGHTS = ["read", "write", "delete", "watch", "admin"];
const SECRET_BYTES_MIN = 32;
const LIFETIME_MAX_SECONDS = 365 * 86_400;
/** Precedes an Ed25519 private key in PKCS #8. Web Crypto cannot import the raw 32 bytes. */
const PKCS8_PREFIX = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

export function makeKey() {
  const random = crypto.getRandomValues(new Uint8Array(4 + SECRET_BYTES_MIN)).toHex();
  return `${random.slice(0, 8)}:hs256:${random.slice(8)}`;
}

/**
 * @param {string} keys
 * @param {Grant | readonly Grant[]} grants
 * @param {import("../tokens.js").TokenOptions} options
 */
export async function makeToken(keys, grants, options = {}) {
  checkOptions(options, ["expiresIn", "subject", "origins", "audience"]);
  const { expiresIn = 3600, subject, origins, audience } = options;
  if (!(typeof expiresIn === "number" && expiresIn > 0 && expiresIn <= LIFETIME_MAX_SECONDS)) {
    throw new TypeError("expiresIn must be a number of seconds above 0, and at most one year");
  }
  if (subject !== undefined && typeof subject !== "string") throw new TypeError("subject must be a string");
  const claims = {
    exp: Math.ceil(Date.now() / 1000 + expiresIn),
    aud: optionalList("audience", audience),
    sub: subject,
    origins: optionalList("origins", origins),
    dayfly: [grants].flat().map(toClaim),
  };
  if (claims.dayfly.length === 0) throw new TypeError("a token needs at least one grant");
  const { id, algorithm, key } = await importFirstKey(keys);
  const message = [{ alg: algorithm, kid: id }, claims].map((part) => base64Url(utf8(JSON.stringify(part)))).join(".");
  const signature = await crypto.subtle.sign(key.algorithm.name, key, utf8(message));
  return `${message}.${base64Url(new Uint8Array(signature))}`;
}

function toClaim(/** @type {Grant} */ grant) {
  checkOptions(grant, ["may", "prefix", "key", "types", "quota"]);
  const may = grant.may === "all" ? RIGHTS : grant.may;
  if (!Array.isArray(may) || may.length === 0 || may.some((right) => !RIGHTS.includes(right))) {
    throw new TypeError(`may must be "all", or an array with some of ${RIGHTS.join(", ")}`);
  }
  // A name that is undefined by mistake would grant every key.
  for (const name of /** @type {const} */ (["prefix", "key"])) {
    if (name in grant && typeof grant[name] !== "string") {
      throw new TypeError(`${name} must be a string; omit it to grant all keys`);
    }
  }
  const { prefix, key, types, quota } = grant;
  if (prefix !== undefined && key !== undefined) throw new TypeError("a grant has a prefix or a key, but not both");
  if (quota !== undefined && !(Number.isSafeInteger(quota) && quota >= 0)) {
    throw new TypeError("quota must be a whole number of bytes");
  }
  return { may, prefix, key, types: optionalList("types", types), quota };
}

function optionalList(/** @type {string} */ name, /** @type {unknown} */ list) {
  if (list === undefined || (Array.isArray(list) && list.every((item) => typeof item === "string"))) return list;
  throw new TypeError(`${name} must be an array of strings`);
}

/** No error may quote the key, since it would end up in a log. */
async function importFirstKey(/** @type {unknown} */ keys) {
  const first = typeof keys === "string" ? keys.split(/[,\r\n]/).find((key) => key.trim()) : undefined;
  const [, id, kind, text] = /^([^:]+):([^:]+):(.*)$/s.exec(first?.trim() ?? "") ?? [];
  if (kind === "hs256" && utf8(text).length >= SECRET_BYTES_MIN) {
    const key = await crypto.subtle.importKey("raw", utf8(text), { name: "HMAC", hash: "SHA-256" }, false, ["sign"]);
    return { id, algorithm: "HS256", key };
  }
  if (kind === "ed25519-private" && /^[\w-]{43}=?$/.test(text)) {
    const seed = Uint8Array.fromBase64(text, { alphabet: "base64url" });
    const key = await crypto.subtle.importKey("pkcs8", Uint8Array.of(...PKCS8_PREFIX, ...seed), "Ed25519", false, [
      "sign",
    ]);
    return { id, algorithm: "EdDSA", key };
  }
  throw new TypeError(
    "the first key must be ID:hs256:SECRET with a secret of at least 32 bytes, as from makeKey(), or ID:ed25519-private:KEY",
  );
}

function utf8(/** @type {string} */ text) {
  return new TextEncoder().encode(text);
}

function base64Url(/** @type {Uint8Array} */ bytes) {
  return bytes.toBase64({ alphabet: "base64url", omitPadding: true });
}
