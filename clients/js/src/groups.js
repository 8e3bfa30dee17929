// Lets concurrent calls share one request. Python's `_groups.py` has the same rules.

import { DayflyError, isControlFlow } from "./error.js";
import { Cancellation } from "./http.js";
import { quote } from "./json.js";
import { hostPreferences, ownPreferences } from "./preferences.js";
import { timing } from "./time.js";

/**
 * @typedef {import("./cluster.js").Call} Call
 * @typedef {import("./http.js").Reply} Reply
 *
 * @typedef {object} Member An attempt that may share a request.
 * @property {string} url
 * @property {Call} call
 * @property {number} seconds How long the replica may delay its response.
 * @property {Cancellation} cancellation
 * @property {() => void} sendAlone
 * @property {(reply: Reply | undefined) => void} resolve Takes its part of the group's response, or
 * undefined if it must be sent alone.
 * @property {(error: unknown) => void} reject
 *
 * @typedef {{members: Member[], headers: string, size: number}} Group
 */

const CALLS_MAX = 128;
/** An idle client sends this many at once, so that the server works while it prepares the rest. */
const FIRST_CALLS_MAX = 32;
/** The writes of a group must fit in one frame of the default size. */
const GROUP_LENGTH_MAX = 24_000;
const CALL_LENGTH_MAX = 8000;
/** Bounds the search for a call's group, for example if each call has another access token. */
const OPEN_GROUPS_MAX = 16;
/** How long the calls to a server that lacks the route go alone. */
const UNSUPPORTED_MS = 60_000;
const CALL_HEADERS = ["idempotency-key", "dayfly-retry", "dayfly-observed"];
/** Headers that may differ within a group. It gets the latest session token, which covers the others. */
const UNSHARED_HEADERS = new Set([...CALL_HEADERS, "content-type", "dayfly-after", "dayfly-context"]);

export function isGroupable(/** @type {Call} */ call) {
  const { path } = call;
  // A decrement of a bounded counter waits for a lease. For "'", see `names.js`.
  const isKey = path.startsWith("/v1/data/") && !path.startsWith("/v1/data/bcounter/") && !path.includes("'");
  return (isKey || path === "/v1/batch" || path === "/v1/read") && lengthOf(call) <= CALL_LENGTH_MAX;
}

export class Groups {
  #send;
  #parse;
  #isLocal;
  /** @type {Group[]} The groups that have not been sent, oldest first. */
  #open = [];
  /** @type {Map<string, number>} Until when a URL gets no groups. */
  #unsupported = new Map();
  #inFlight = 0;
  #sendOpen = () => {
    while (this.#open.length > 0) this.#close(this.#open[0]);
  };

  /**
   * @param {import("./http.js").Send} send
   * @param {(text: string) => any} parse
   * @param {boolean} isLocal
   */
  constructor(send, parse, isLocal) {
    this.#send = send;
    this.#parse = parse;
    this.#isLocal = isLocal;
  }

  add(/** @type {Member} */ member) {
    const { url, call } = member;
    if (this.#unsupported.size > 0 && timing.now() < (this.#unsupported.get(url) ?? 0))
      return member.resolve(undefined);
    const group = this.#groupFor(member);
    group.members.push(member);
    group.size += lengthOf(call);
    const callsMax = this.#inFlight === 0 && !this.#isLocal ? FIRST_CALLS_MAX : CALLS_MAX;
    if (group.members.length >= callsMax || group.size > GROUP_LENGTH_MAX) this.#close(group);
  }

  /** @returns {Group} */
  #groupFor(/** @type {Member} */ member) {
    const headers = sharedHeaders(member.call);
    for (const group of this.#open) if (group.headers === headers && areAlike(group.members[0], member)) return group;
    this.keepOrder(member.call);
    if (this.#open.length === OPEN_GROUPS_MAX) this.#close(this.#open[0]);
    if (this.#open.length === 0) this.#schedule();
    const group = { members: [], headers, size: 0 };
    this.#open.push(group);
    return group;
  }

  /** Sends the writes that `call` would overtake, because a replica in this process applies them in order. */
  keepOrder(/** @type {Call} */ call) {
    if (!this.#isLocal || !call.write) return;
    for (const group of this.#open.filter(({ members }) => members[0].call.write)) this.#close(group);
  }

  /**
   * Counts a request as being in flight.
   * @template T
   * @param {Promise<T>} request
   */
  track(request) {
    const finish = () => {
      this.#inFlight--;
      // A test's fake timers may hold back `setImmediate`.
      this.#sendOpen();
    };
    this.#inFlight++;
    request.then(finish, finish);
    return request;
  }

  /** An idle client sends at once. A busy one first handles the I/O that is ready, which brings more calls. */
  #schedule() {
    const onNextTurn = /** @type {any} */ (globalThis).setImmediate;
    if (this.#inFlight > 0 && !this.#isLocal && onNextTurn) onNextTurn(this.#sendOpen);
    else Promise.resolve().then(this.#sendOpen);
  }

  #close(/** @type {Group} */ group) {
    this.#open.splice(this.#open.indexOf(group), 1);
    const members = group.members.filter(({ cancellation }) => !cancellation.isCancelled);
    // A remote call continues in its own asynchronous context, and a local one keeps its place.
    if (members.length === 1 && this.#isLocal) members[0].sendAlone();
    if (members.length <= 1) return members[0]?.resolve(undefined);
    this.track(this.#exchange(members)).then(
      (replies) => members.forEach((member, index) => member.resolve(replies[index])),
      // A framework must interrupt each call in that call's own context.
      (error) => members.forEach((member) => (isControlFlow(error) ? member.resolve(undefined) : member.reject(error))),
    );
  }

  /** @returns {Promise<(Reply | undefined)[]>} */
  async #exchange(/** @type {Member[]} */ members) {
    const { url } = members[0];
    const reply = await this.#send(url, toRequest(members), cancellationOf(members));
    const { status, headers, text = "" } = reply;
    if (status >= 500 || status === 429 || status === 408) return members.map(() => reply);
    const results = status === 200 ? this.#results(text) : undefined;
    if (results?.length === members.length) return results.map((result) => toReply(result, headers));
    if (status !== 401 && !text.includes('"confirm_forbidden"'))
      this.#unsupported.set(url, timing.now() + UNSUPPORTED_MS);
    // Nothing was applied, and each call gets its own error if the cause was not the route.
    if (status >= 300 || status === 0) return [];
    throw new DayflyError("bad_answer", `unexpected response to a group of calls: ${status} ${text.slice(0, 200)}`);
  }

  /** @returns {any[] | undefined} */
  #results(/** @type {string} */ text) {
    try {
      const { results } = this.#parse(text);
      return results.every((result) => typeof result.status === "number") ? results : undefined;
    } catch {
      return undefined;
    }
  }
}

function lengthOf(/** @type {Call} */ { path, body = "" }) {
  return path.length + body.length;
}

function sharedHeaders(/** @type {Call} */ { headers }) {
  let text = "";
  for (const name of headers.keys()) if (!UNSHARED_HEADERS.has(name)) text += `\n${name}:${headers.get(name)}`;
  return text;
}

function areAlike(/** @type {Member} */ one, /** @type {Member} */ other) {
  return (
    one.url === other.url &&
    one.seconds === other.seconds &&
    one.call.write === other.call.write &&
    one.call.confirm === other.call.confirm &&
    one.call.outage === other.call.outage &&
    // The session token of an urgent call may lack some writes.
    one.call.isUrgent === other.call.isUrgent
  );
}

/** @returns {import("./http.js").Request} */
function toRequest(/** @type {Member[]} */ members) {
  const { call, seconds } = members[members.length - 1];
  const headers = new Map(call.headers).set("content-type", "application/json");
  headers.set("prefer", hostPreferences(call, seconds));
  for (const name of CALL_HEADERS) headers.delete(name);
  const path = call.write ? "/v1/group/writes" : "/v1/group/reads";
  return { method: "POST", path, headers, body: `[${members.map(encode).join()}]` };
}

/** Keeps the text of the body, so that an idempotency key names the same request in a retry. */
function encode(/** @type {Member} */ { call }) {
  const { method, path, headers, body } = call;
  const preferences = ownPreferences(call);
  let own = preferences && `"prefer":"${preferences}"`;
  for (const name of CALL_HEADERS) {
    const value = headers.get(name);
    if (value !== undefined) own += `${own && ","}"${name}":${quote(value)}`;
  }
  const rest = (own && `,"headers":{${own}}`) + (body === undefined ? "" : `,"body":${body}`);
  return `{"method":"${method}","path":${quote(path)}${rest}}`;
}

/** Returns a cancellation that takes effect once all members have been cancelled. */
function cancellationOf(/** @type {Member[]} */ members) {
  const whole = new Cancellation();
  let waiting = members.length;
  const leave = () => --waiting === 0 && whole.cancel();
  for (const { cancellation } of members) cancellation.onCancel = leave;
  return whole;
}

/** @returns {Reply | undefined} */
function toReply({ status, body, context }, /** @type {import("./http.js").ReplyHeaders} */ headers) {
  // The call was not applied. Alone, it can wait for what it lacks.
  if (status === 503) return undefined;
  if (context === undefined) return { status, headers, json: body };
  const get = (/** @type {string} */ name) => (name === "dayfly-context" ? context : headers.get(name));
  return { status, headers: { get, has: (name) => get(name) !== null }, json: body };
}
