import { bindMethods } from "../base/bind.js";
import { checkOptions } from "../base/error.js";
import { keepsRunning } from "../base/platform.js";
import { TOKEN_CACHE, TokenCache } from "../calls/access-token.js";
import { distinct, IN_ORDER, modeOf, READ } from "../calls/claims.js";
import { FRESH, FRESH_HEADER, isDataPath } from "../calls/fresh.js";
import { KEEPS_RUNNING, WITH_DEADLINES } from "../calls/policy.js";
import { CALL_OPTIONS, query, READ_OPTIONS, Transport, WRITE_OPTIONS } from "../calls/transport.js";
import { Limiter } from "../limits/limiter.js";
import { watch, WATCH_OPTIONS } from "../watches/watch.js";
import { LOCAL } from "../wire/local.js";
import { importLines } from "./backup.js";
import { Trigger, View } from "./definitions.js";
import {
  BoundedCounter,
  Counter,
  ElementSet,
  FieldMap,
  Flag,
  GrowingCounter,
  GrowingSet,
  INTERNAL_COUNTER,
  Pair,
  rankedName,
  Register,
  toStanding,
  toWire,
} from "./handles.js";

/**
 * @typedef {import("../calls/policy.js").Options} Options
 * @typedef {import("../calls/transport.js").Query} Query
 * @typedef {import("../../index.js").Key} Key
 * @typedef {import("../calls/cluster.js").ClientOptions} ClientOptions
 */

/** The largest that the server allows. It also ends a page by its size in bytes. */
const LISTING_PAGE_SIZE = 1000;
const CONNECTION_OPTIONS = [
  "token",
  "fetchToken",
  "tokenHeader",
  "headers",
  "fetch",
  "timeoutMs",
  "deadlineMs",
  "onRetry",
  "grouping",
];
const DATA_OPTIONS = ["idempotency", "session", "lossTimeoutMs", "acceptIncomplete", "exactNumbers", "fresh"];

/** The key of an internal property. It is registered, because there may be several copies of this module. */
export const URLS = Symbol.for("dayfly.urls");
/** The key of an internal method, which returns a client of the same cluster without a session. */
export const WITHOUT_SESSION = Symbol.for("dayfly.withoutSession");
/** The key of an internal method, which reports the writes that may concern a prefix until a signal. */
export const ON_WRITE = Symbol.for("dayfly.onWrite");

/** A client for one Dayfly cluster. Its methods are documented in index.d.ts. */
export class Dayfly {
  #transport;

  constructor(/** @type {string | URL | readonly (string | URL)[]} */ urls, /** @type {ClientOptions} */ options = {}) {
    checkOptions(options, [...CONNECTION_OPTIONS, ...DATA_OPTIONS]);
    options = withTokenCache(options);
    this.#transport = new Transport(urls, options);
    this.session = this.#transport.session;
    Object.defineProperty(this, URLS, { value: String(urls) });
    Object.defineProperty(this, FRESH, { value: options.fresh ?? false });
    /** @type {Dayfly | undefined} */
    let sessionless;
    Object.defineProperty(this, WITHOUT_SESSION, {
      value: () => (sessionless ??= new Dayfly(urls, { ...options, session: false, fresh: false })),
    });
    Object.defineProperty(this, ON_WRITE, { value: this.#onWrite.bind(this) });
    Object.defineProperty(this, IN_ORDER, { value: this.#transport.inOrder.bind(this.#transport) });
    Object.defineProperty(this, KEEPS_RUNNING, { value: keepsRunning() && !options[LOCAL]?.mayFreeze });
    Object.defineProperty(this, INTERNAL_COUNTER, {
      value: (/** @type {string} */ key) => new Counter(this.#transport, "pncounter", key, () => 0, true),
    });
    bindMethods(this);
  }

  #onWrite(/** @type {string} */ prefix, /** @type {() => void} */ listener, /** @type {AbortSignal} */ signal) {
    const [inPath, inBody] = [encodeURIComponent(prefix), JSON.stringify(prefix).slice(1, -1)];
    const observe = (/** @type {string} */ path, /** @type {string} */ body) =>
      (path.includes(inPath) || body.includes(inBody)) && listener();
    this.#transport.writeObservers.add(observe);
    signal.addEventListener("abort", () => this.#transport.writeObservers.delete(observe));
  }

  gcounter = (/** @type {string} */ key) => new GrowingCounter(this.#transport, "gcounter", key, () => 0);
  pncounter = (/** @type {string} */ key) => new Counter(this.#transport, "pncounter", key, () => 0);
  bcounter = (/** @type {string} */ key) => new BoundedCounter(this.#transport, "bcounter", key, () => 0);
  lexcounter = (/** @type {string} */ key) => new Counter(this.#transport, "lexcounter", key, () => 0);
  gset = (/** @type {string} */ key) => new GrowingSet(this.#transport, "gset", key, () => []);
  orset = (/** @type {string} */ key) => new ElementSet(this.#transport, "orset", key, () => []);
  rwset = (/** @type {string} */ key) => new ElementSet(this.#transport, "rwset", key, () => []);
  twopset = (/** @type {string} */ key) => new ElementSet(this.#transport, "twopset", key, () => []);
  lwwregister = (/** @type {string} */ key) => new Register(this.#transport, "lwwregister", key, () => null);
  mvregister = (/** @type {string} */ key) => new Register(this.#transport, "mvregister", key, () => []);
  maxregister = (/** @type {string} */ key) => new Register(this.#transport, "maxregister", key, () => null);
  minregister = (/** @type {string} */ key) => new Register(this.#transport, "minregister", key, () => null);
  ivar = (/** @type {string} */ key) => new Register(this.#transport, "ivar", key, () => null);
  ewflag = (/** @type {string} */ key) => new Flag(this.#transport, "ewflag", key, () => false);
  dwflag = (/** @type {string} */ key) => new Flag(this.#transport, "dwflag", key, () => false);
  map = (/** @type {string} */ key) => new FieldMap(this.#transport, "map", key, () => ({}));
  pair = (/** @type {string} */ key) => new Pair(this.#transport, "pair", key, () => ({}));
  view = (/** @type {string} */ name) => new View(this.#transport, "views", name);
  trigger = (/** @type {string} */ name) => new Trigger(this.#transport, "triggers", name);
  limiter = (/** @type {string} */ name, /** @type {import("../../index.js").LimiterOptions} */ options) =>
    new Limiter(this, name, options);

  forgetToken() {
    this.#transport.forgetToken();
  }

  async batch(/** @type {unknown[]} */ operations, /** @type {Options & {changed?: boolean}} */ options = {}) {
    checkOptions(options, [...WRITE_OPTIONS, "changed"]);
    if (!Array.isArray(operations)) throw new TypeError("a batch must be an array of operations");
    const prefer = options.changed && "return=representation";
    const body = operations.map(toWire);
    const claims = distinct(body.map((wire) => ({ key: wire.key, mode: modeOf(wire.type, wire) })));
    const request = { method: "POST", path: "/v1/batch", body, write: true, prefer, claims };
    return (await this.#transport.send(request, options)).json;
  }

  async read(/** @type {Key[]} */ keys, /** @type {Options} */ options = {}) {
    checkOptions(options, READ_OPTIONS);
    if (!Array.isArray(keys)) throw new TypeError("read takes an array of handles or of {type, key}");
    const body = keys.map(({ type, key }) => ({ type, key }));
    const claims = distinct(body.map(({ key }) => ({ key, mode: READ })));
    const { json, headers } = await this.#transport.send({ method: "POST", path: "/v1/read", body, claims }, options);
    const result = {
      values: json.values.map((/** @type {{value: unknown}} */ entry) => entry.value),
      observed: headers.get("dayfly-context") ?? undefined,
    };
    if (!options[WITH_DEADLINES]) return result;
    const deadlines = json.values.map((/** @type {{expires_at?: number}} */ entry) => entry.expires_at);
    return { ...result, deadlines, isFresh: headers.get(FRESH_HEADER) === "true" };
  }

  page(/** @type {Query | undefined} */ filter, /** @type {Options | undefined} */ options) {
    return this.#get("/v1/data", filter, options);
  }

  list(/** @type {Query | undefined} */ filter, /** @type {Options | undefined} */ options) {
    // A ranking is not paged.
    const limit = filter?.top === undefined ? LISTING_PAGE_SIZE : undefined;
    return this.#pages("/v1/data", "values", { limit, ...filter }, options);
  }

  keyPage(/** @type {Query | undefined} */ filter, /** @type {Options | undefined} */ options) {
    return this.#get("/v1/keys", filter, options);
  }

  keys(/** @type {Query | undefined} */ filter, /** @type {Options | undefined} */ options) {
    // The server scans each key for its details, which delays other requests.
    const limit = filter?.details ? undefined : LISTING_PAGE_SIZE;
    return this.#pages("/v1/keys", "keys", { limit, ...filter }, options);
  }

  views(/** @type {Query | undefined} */ filter, /** @type {Options | undefined} */ options) {
    return this.#pages("/v1/views", "views", filter, options);
  }

  triggers(/** @type {Query | undefined} */ filter, /** @type {Options | undefined} */ options) {
    return this.#pages("/v1/triggers", "triggers", filter, options);
  }

  async count(/** @type {Query | undefined} */ filter, /** @type {Options | undefined} */ options) {
    return (await this.page({ ...filter, count: true }, options)).count;
  }

  /**
   * @param {string} key
   * @param {Query | undefined} filter
   * @param {Options | undefined} options
   */
  async rank(key, filter, options) {
    return toStanding(await this.page({ ...filter, rank: rankedName(key) }, options));
  }

  watchRank(/** @type {string} */ key, /** @type {Query | undefined} */ filter, /** @type {Options} */ options = {}) {
    checkOptions(options, WATCH_OPTIONS);
    return watch(this.#transport, `/v1/data${query({ ...filter, rank: rankedName(key) })}`, options, toStanding);
  }

  watch(/** @type {Query} */ filter = {}, /** @type {Options} */ options = {}) {
    checkOptions(options, WATCH_OPTIONS);
    return watch(this.#transport, `/v1/data${query(filter)}`, options, (page) => page);
  }

  export(/** @type {Query | undefined} */ filter, /** @type {Options | undefined} */ options) {
    return this.#pages("/v1/export", "lines", filter, options);
  }

  import(/** @type {Iterable<string> | AsyncIterable<string>} */ lines, /** @type {Options} */ options = {}) {
    return importLines(this.#transport, lines, options);
  }

  async save(/** @type {Options} */ options = {}) {
    checkOptions(options, CALL_OPTIONS);
    const { json } = await this.#transport.send({ method: "POST", path: "/v1/save" }, options);
    return json.saved;
  }

  async members(/** @type {Options | undefined} */ options) {
    const members = [];
    for await (const member of this.#pages("/v1/members", "members", {}, options)) members.push(member);
    return members;
  }

  watchMembers(/** @type {Options} */ options = {}) {
    checkOptions(options, WATCH_OPTIONS);
    return watch(this.#transport, "/v1/members?limit=10000", options, ({ members }) => members);
  }

  status(/** @type {Options | undefined} */ options) {
    return this.#get("/v1/status", {}, options);
  }

  /**
   * @param {string} path
   * @param {string} name
   * @param {Query | undefined} filter
   * @param {Options | undefined} options
   */
  async *#pages(path, name, filter, options) {
    do {
      const page = await this.#get(path, filter, options);
      yield* page[name];
      filter = { ...filter, after: page.next };
    } while (filter.after);
  }

  async #get(/** @type {string} */ path, /** @type {Query} */ filter = {}, /** @type {Options} */ options = {}) {
    checkOptions(options, isDataPath(path) ? READ_OPTIONS : CALL_OPTIONS);
    // Status and membership are most useful when a replica lags, so these requests do not wait for
    // the session's writes.
    const admin = path === "/v1/status" || path === "/v1/members";
    const { json } = await this.#transport.send({ path: path + query(filter), admin }, options);
    for (const entry of json.values?.filter((/** @type {{too_large?: boolean}} */ it) => it.too_large) ?? []) {
      entry.value = await this[/** @type {import("../../index.js").Type} */ (entry.type)](entry.key).get(options);
      delete entry.too_large;
    }
    return json;
  }
}

/**
 * Replaces `fetchToken` by a `token` callback with a cache, which derived clients then share.
 * @returns {ClientOptions}
 */
function withTokenCache(/** @type {ClientOptions} */ { fetchToken, ...options }) {
  if (fetchToken === undefined) return options;
  if (typeof fetchToken !== "function") throw new TypeError("fetchToken must be a function that returns a token");
  if (options.token !== undefined) throw new TypeError("pass token or fetchToken, but not both");
  const cache = new TokenCache(fetchToken);
  return { ...options, token: cache.get, [TOKEN_CACHE]: cache };
}
