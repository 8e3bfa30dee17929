// Describes errors in an operator's terms, rather than in those of the HTTP API.

const NO_RESPONSE = "The server does not respond.";
const NOT_READY = "The server is starting, or cannot reach its broker.";
const TOKEN_REJECTED = "The server no longer accepts your token.";

/** @type {Record<string, string>} */
const BY_CODE = {
  unreachable: NO_RESPONSE,
  timeout: NO_RESPONSE,
  not_yet: NOT_READY,
  no_replica: NOT_READY,
  unconfirmed: "The broker has not confirmed the change.",
  busy: "The server is overloaded.",
  no_token: TOKEN_REJECTED,
  bad_token: TOKEN_REJECTED,
  forbidden: "Your token does not allow this.",
  quota_exceeded: "Your token's storage quota is used up.",
  store_full: "The store is full. Delete some keys first.",
  payload_too_large: "The value is larger than 64 KiB.",
  overflow: "The counter would leave its range.",
  session_lost: "The database has lost earlier changes, as it does if it restarts without storage.",
};

/** Ends a change before it writes, or reports that it had no effect. */
export class Notice extends Error {}

/** @type {(error: Error & {code?: string}) => string} */
export function explain({ code = "", message }) {
  // Only the message has the line of a backup.
  const known = /^line \d/.test(message) ? undefined : BY_CODE[code];
  return (
    known ??
    sentence(
      message.replace(/^operation \d+: |; to import its lines anyway.*| \(the write may have been applied\)/g, ""),
    )
  );
}

function sentence(/** @type {string} */ text) {
  return text.replace(/^./, (first) => first.toUpperCase()).replace(/[^.?]$/, "$&.");
}
