// Reads a set or a map that is too large for one response, page by page.

import { query } from "../calls/transport.js";
import { sendRead } from "../watches/watch.js";

/**
 * @typedef {import("../calls/policy.js").Options} Options
 * @typedef {import("../calls/transport.js").Transport} Transport
 * @typedef {import("../calls/transport.js").Query} Query
 * @typedef {import("./handles.js").ValueBody} ValueBody
 */

/**
 * Reads a key. The response has the whole value, and the headers of the first page.
 * @param {Transport} transport
 * @param {string} path
 * @param {Query} parameters
 * @param {Options} options
 */
export async function readWhole(transport, path, parameters, options) {
  try {
    return await sendRead(transport, path, parameters, options);
  } catch (error) {
    if (/** @type {any} */ (error)?.code !== "answer_too_large") throw error;
  }
  const first = await sendRead(transport, path, { ...parameters, after: "" }, options);
  await readRest(transport, path, first.json, { fields: parameters.fields }, options);
  return first;
}

/**
 * Adds the following pages, if there are any, to the body of a response.
 * @param {Transport} transport
 * @param {string} path
 * @param {ValueBody} body
 * @param {Query} parameters
 * @param {Options} options
 */
export async function readRest(transport, path, body, parameters, options) {
  while (body?.next) {
    const { json } = await transport.send({ path: path + query({ ...parameters, after: body.next }) }, options);
    merge(body.value, json.value);
    body.next = json.next;
  }
}

function merge(/** @type {any} */ value, /** @type {any} */ page) {
  if (Array.isArray(value)) return page.forEach((/** @type {unknown} */ element) => value.push(element));
  for (const [name, member] of Object.entries(page)) {
    if (Object.hasOwn(value, name)) merge(value[name], member);
    // An assignment would lose a field named `__proto__`.
    else Object.defineProperty(value, name, { value: member, enumerable: true, writable: true, configurable: true });
  }
}
