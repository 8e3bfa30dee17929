// Classifies Cloudflare's errors, as in developers.cloudflare.com/durable-objects/best-practices/error-handling.

import { errorReply } from "./messages.js";
import { s3Error } from "./s3.js";

/** A quota or a limit, which a retry cannot overcome. */
const USED_UP = /exceeded allowed|quota|SQLITE_FULL|maximum database size|too many (subrequests|api requests)/i;
const ADVICE = "a quota or limit of Cloudflare is used up";

/** Returns the response for an error of a call to the home that must not be retried. */
export function finalReply(/** @type {any} */ error) {
  if (!error?.overloaded && !USED_UP.test(error?.message)) return undefined;
  const cause = error.overloaded ? "the Durable Object is overloaded" : ADVICE;
  const reply = errorReply(
    503,
    "no_replica",
    error.message.includes(cause) ? error.message : `${cause}: ${error.message}`,
  );
  return { ...reply, headers: `${reply.headers}dayfly-final: true\n` };
}

/** A replica repeats a request after a 500. After a 403, it rejects writes with their cause. */
export function storageError(/** @type {any} */ { message }) {
  if (USED_UP.test(message)) return s3Error(403, "StorageError", `${ADVICE}: ${message}`);
  return s3Error(500, "InternalError", `the Durable Object's storage failed: ${message}`);
}

/** Returns the message of a `storageError` that lasts. */
export function quotaOf(/** @type {import("./messages.js").Reply} */ { status, body }) {
  return status === 403 ? /<Code>StorageError<\/Code><Message>([^<]*)/.exec(String(body))?.[1] : undefined;
}
