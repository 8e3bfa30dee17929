import { brand } from "./brand.js";

/** A failed request. Invalid arguments throw a `TypeError` instead, before anything is sent. */
export class DayflyError extends Error {
  name = "DayflyError";
  /** @type {"refused" | "unknown"} */
  outcome = "refused";
  /** @type {string | undefined} */
  idempotencyKey;

  /**
   * @param {string} code
   * @param {string} message
   * @param {{status?: number, cause?: unknown}} details
   */
  constructor(code, message, details = {}) {
    super(message, details);
    this.code = code;
    this.status = details.status;
  }
}
brand(DayflyError, "DayflyError");

/** Builds an error from a response, which may come from a proxy or platform rather than Dayfly. */
export function errorOf(/** @type {string} */ url, /** @type {number} */ status, /** @type {string} */ text) {
  try {
    const { code, message } = JSON.parse(text).error;
    if (typeof code === "string") return new DayflyError(code, message, { status });
  } catch {
    // Not a Dayfly error body. It is reported below with the start of the text.
  }
  return new DayflyError("bad_answer", `unexpected response from ${url}: ${status} ${text.slice(0, 200)}`, { status });
}

export function valueUnread(/** @type {unknown} */ cause) {
  const message = `the write was applied, but reading the new value failed: ${cause}`;
  return Object.assign(new DayflyError("value_unread", message, { cause }), { outcome: "unknown" });
}

/**
 * Returns whether a framework has thrown this to interrupt rendering, as Next.js does in its `fetch`
 * and React does to postpone. It must reach the framework unchanged.
 */
export function isControlFlow(/** @type {any} */ thrown) {
  return typeof thrown?.digest === "string" || Boolean(thrown?.$$typeof) || String(thrown?.code).startsWith("NEXT_");
}

/** Returns a handler that rethrows every error but those with these codes. */
export function ignoring(/** @type {string[]} */ ...codes) {
  return (/** @type {any} */ error) => {
    if (!codes.includes(error.code)) throw error;
    return undefined;
  };
}

/** Rejects unknown options, so that a misspelling such as `expires_in` is not silently ignored. */
export function checkOptions(/** @type {any} */ options, /** @type {string[]} */ names) {
  if (typeof options !== "object" || options === null) throw new TypeError("options must be an object");
  for (const name of Object.keys(options)) {
    const value = options[name];
    if (!names.includes(name)) throw new TypeError(`unknown option ${name}; valid options are ${names.join(", ")}`);
    if (name.endsWith("Ms") && value !== undefined && !(typeof value === "number" && value > 0)) {
      throw new TypeError(`${name} must be a number above 0`);
    }
  }
}

/** Checks the arguments that all framework adapters take. */
export function checkStore(/** @type {import("../../index.js").Dayfly} */ db, /** @type {string} */ prefix) {
  if (typeof db?.batch !== "function")
    throw new TypeError("this needs a client, as from new Dayfly(url) or await connect()");
  // With an empty prefix, clearing the store would delete other data.
  if (typeof prefix !== "string" || prefix === "") throw new TypeError("prefix must be a non-empty string");
}
