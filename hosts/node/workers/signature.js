// Verifies AWS Signature Version 4, by signing the request again.

import { Buffer } from "node:buffer";
import { createHash, timingSafeEqual } from "node:crypto";
import { AwsV4Signer } from "aws4fetch";
import { s3Error } from "./s3.js";

const ACCESS_KEY_ID = "dayfly";
/** S3 allows the same difference between the clocks. */
const SKEW_MAX_MS = 15 * 60_000;
const BODY_HASH = "x-amz-content-sha256";
/** The base path that the Worker has removed from the URL, which the signature covers. */
export const BASE_PATH_HEADER = "dayfly-base-path";
const AUTHORIZATION =
  /^AWS4-HMAC-SHA256 Credential=([^/]+)\/(\d{8})\/([\w-]+)\/s3\/aws4_request, ?SignedHeaders=([\w-]+(?:;[\w-]+)*), ?Signature=([\da-f]{64})$/;

/** Returns an error, unless the request's head, with the hash of its body, was signed recently. */
export async function checkSignature(/** @type {Request} */ { method, url, headers }, /** @type {string} */ secret) {
  const [, accessKeyId, day, region, names, signature] = AUTHORIZATION.exec(headers.get("authorization") ?? "") ?? [];
  if (!signature) return s3Error(403, "AccessDenied", "the request must be signed with Signature Version 4");
  if (accessKeyId !== ACCESS_KEY_ID) return s3Error(403, "InvalidAccessKeyId", `the key's id is ${ACCESS_KEY_ID}`);
  const datetime = headers.get("x-amz-date") ?? "";
  if (!isRecent(datetime)) return s3Error(403, "RequestTimeTooSkewed", "x-amz-date must be within 15 minutes of now");
  // The signer adds the host and the date, so a signature that omits any of the three fails.
  const signed = Object.fromEntries([...names.split(";"), BODY_HASH].map((name) => [name, headers.get(name) ?? ""]));
  const scope = { accessKeyId, secretAccessKey: secret, service: "s3", region, datetime };
  const sent = new URL(url);
  sent.pathname = (headers.get(BASE_PATH_HEADER) ?? "") + sent.pathname;
  const expected = await new AwsV4Signer({
    ...scope,
    method,
    url: sent.href,
    headers: signed,
    allHeaders: true,
  }).signature();
  if (datetime.startsWith(day) && timingSafeEqual(Buffer.from(expected), Buffer.from(signature))) return undefined;
  return s3Error(403, "SignatureDoesNotMatch", "the secret access key must be the Worker's DAYFLY_S3_SECRET");
}

/** Returns an error, unless the body is the one that was signed. */
export function checkBodyHash(/** @type {Request} */ { headers }, /** @type {Uint8Array} */ body) {
  if (createHash("sha256").update(body).digest("hex") === headers.get(BODY_HASH)) return undefined;
  return s3Error(400, "XAmzContentSHA256Mismatch", `${BODY_HASH} must be the hash of the body`);
}

function isRecent(/** @type {string} */ datetime) {
  const [, year, month, day, hour, minute, second] = /^(\d{4})(\d\d)(\d\d)T(\d\d)(\d\d)(\d\d)Z$/.exec(datetime) ?? [];
  return Math.abs(Date.parse(`${year}-${month}-${day}T${hour}:${minute}:${second}Z`) - Date.now()) <= SKEW_MAX_MS;
}
