// The option `fresh`, with which a read returns every write that was acknowledged before it began.

import { DayflyError } from "../base/error.js";

export const FRESH_HEADER = "dayfly-fresh";
const DATA_PATH = /^\/v1\/(data|read|keys|views\/)/;

export function checkFresh(/** @type {unknown} */ fresh) {
  if (fresh !== undefined && typeof fresh !== "boolean" && fresh !== "best-effort") {
    throw new TypeError('fresh must be true, false or "best-effort"');
  }
}

export function isDataPath(/** @type {string} */ path) {
  return DATA_PATH.test(path);
}

/**
 * Returns the value of the request header, for a read of data or a conditional write.
 * @param {import("./transport.js").ApiRequest} request
 * @param {unknown} fresh
 */
export function freshHeader({ path, write, prefer, stream, until }, fresh) {
  checkFresh(fresh);
  const reads = !write || (prefer && prefer.includes("if-at-most"));
  return fresh && reads && !stream && !until && isDataPath(path) ? String(fresh) : undefined;
}

/**
 * Returns an error if a read had to be fresh, but the server ignored that.
 * @param {string} url
 * @param {Map<string, string>} request
 * @param {Pick<Headers, "get">} response
 */
export function freshnessError(url, request, response) {
  if (request.get(FRESH_HEADER) !== "true" || response.get(FRESH_HEADER) === "true") return undefined;
  const remedy = `make its proxy pass on the header ${FRESH_HEADER}`;
  return new DayflyError("needs_upgrade", `${url} did not confirm a fresh read: ${remedy}`);
}
