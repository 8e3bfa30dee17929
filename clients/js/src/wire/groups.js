// Lets concurrent calls share one request. Python's `_groups.py` has the same rules.

import { DayflyError, isControlFlow } from "../base/error.js";
import { timing } from "../base/time.js";
import { groupPath, parseBody, sharedHeaders, toReply, toRequest } from "./group-format.js";
import { Group } from "./group.js";

/**
 * @typedef {import("../calls/cluster.js").Call} Call
 * @typedef {import("./group.js").Dispatch} Dispatch
 * @typedef {import("./http.js").Reply} Reply
 */

/** An idle client sends this many at once, so that the server works while it prepares the rest. */
const FIRST_CALLS_MAX = 32;
const LINGER_MS = 20;
/** Bounds the search for a call's group, for example if each call has another access token. */
const OPEN_GROUPS_MAX = 16;
/** How long the calls to a server that lacks the route go alone. */
const UNSUPPORTED_MS = 60_000;

export function isGroupable(/** @type {Call} */ { path }) {
  // For "'", see `names.js`.
  const isKey = path.startsWith("/v1/data/") && !path.includes("'");
  return isKey || path === "/v1/batch" || path === "/v1/read";
}

export class Groups {
  #send;
  #parse;
  #isLocal;
  #inFlight = 0;
  /** @type {Group[]} The groups that have not been sent, oldest first. */
  #open = [];
  /** @type {Map<string, number>} Until when a URL and a path get no groups. */
  #unsupported = new Map();

  /**
   * @param {import("./http.js").Send} send
   * @param {(text: string) => any} parse
   * @param {boolean} isLocal Whether the replica runs on the client's own thread.
   */
  constructor(send, parse, isLocal) {
    this.#send = send;
    this.#parse = parse;
    this.#isLocal = isLocal;
  }

  isSupported(/** @type {string} */ url, /** @type {string} */ path) {
    return this.#unsupported.size === 0 || timing.now() >= (this.#unsupported.get(url + path) ?? 0);
  }

  /** Puts a call into a group. For the result, see `Group.add`. */
  add(/** @type {Dispatch} */ dispatch) {
    return this.#join(this.#groupFor(dispatch), dispatch);
  }

  /** Puts a call behind the earlier ones on its keys, or returns undefined if that is not safe. */
  follow(/** @type {object} */ earlier, /** @type {Dispatch} */ dispatch) {
    const group = this.#open.find((open) => open === earlier);
    const { url, call } = dispatch;
    if (!group?.acceptsFollower(dispatch, sharedHeaders(call))) return undefined;
    const path = groupPath(group.hasReads || !call.write, call.write || group.write !== undefined);
    return this.isSupported(url, path) ? this.#join(group, dispatch) : undefined;
  }

  #join(/** @type {Group} */ group, /** @type {Dispatch} */ dispatch) {
    const { call } = dispatch;
    const reply = group.add(dispatch);
    // The calls behind a queued one would have to wait for the response to an eager group.
    const isEager = this.#inFlight === 0 && !this.#isLocal && !call.isQueued && !call.lingers;
    if (isEager && group.members.size >= FIRST_CALLS_MAX) this.#close(group);
    else call.ticket?.join(group);
    return reply;
  }

  #groupFor(/** @type {Dispatch} */ dispatch) {
    const headers = sharedHeaders(dispatch.call);
    for (const group of this.#open)
      if (!group.cancellation.isCancelled && group.accepts(dispatch, headers)) return group;
    if (this.#open.length === OPEN_GROUPS_MAX) this.#close(this.#open[0]);
    const group = new Group(dispatch, headers);
    this.#open.push(group);
    if (dispatch.call.lingers) timing.startTimer((group.hurry = () => group.hurry && this.#close(group)), LINGER_MS);
    // An idle client sends at once. A busy one first handles the I/O that is ready, which brings
    // more calls.
    else if (this.#inFlight > 0) timing.onNextTurn(this.#sendOpen);
    else Promise.resolve().then(this.#sendOpen);
    return group;
  }

  /**
   * Counts a request as being in flight.
   * @template T
   * @param {Promise<T>} request
   */
  track(request) {
    this.#inFlight++;
    request.then(this.#finish, this.#finish);
    return request;
  }

  /** A test's fake timers may hold back `setImmediate`, so the last response sends groups too. */
  #finish = () => {
    if (--this.#inFlight === 0) this.#sendOpen();
  };

  #sendOpen = () => {
    for (const group of this.#open.filter(({ hurry }) => !hurry)) this.#close(group);
  };

  #close(/** @type {Group} */ group) {
    this.#open = this.#open.filter((open) => open !== group);
    group.hurry = undefined;
    const members = [...group.members];
    if (members.length === 0) return;
    // A lone call continues in its own asynchronous context.
    if (members.length === 1) return members[0].resolve(undefined);
    group.startTimer();
    const calls = members.map(({ dispatch }) => dispatch.call);
    this.track(this.#exchange(group, calls)).then(
      async (replies) => {
        group.stopTimer();
        for (const [index, member] of members.entries()) {
          member.resolve(replies[index]);
          // Otherwise the callers' next calls would seem to be made at once, and take turns.
          if (member.dispatch.call.isQueued) await undefined;
        }
      },
      (error) => {
        group.stopTimer();
        // A framework must interrupt each call in that call's own context.
        members.forEach((member) => (isControlFlow(error) ? member.resolve(undefined) : member.reject(error)));
      },
    );
  }

  /** @returns {Promise<(Reply | undefined)[]>} */
  async #exchange(/** @type {Group} */ group, /** @type {Call[]} */ calls) {
    const [{ url }, request] = [group.first, toRequest(calls, group.seconds)];
    const reply = await this.#send(url, request, group.cancellation);
    const { status, headers, text = "" } = reply;
    if (status >= 500 || status === 429 || status === 408) return calls.map(() => reply);
    const body = status === 200 ? parseBody(text, this.#parse) : undefined;
    if (body?.results.length === calls.length)
      return calls.map((call, index) => toReply(call, body.results[index], headers));
    if (status !== 401 && !text.includes('"confirm_forbidden"'))
      this.#unsupported.set(url + request.path, timing.now() + UNSUPPORTED_MS);
    // Nothing was applied, and each call gets its own error if the cause was not the route.
    if (status >= 300 || status === 0) return [];
    throw new DayflyError("bad_answer", `unexpected response to a group of calls: ${status} ${text.slice(0, 200)}`);
  }
}
