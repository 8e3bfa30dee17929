import { bindMethods } from "../base/bind.js";
import { checkOptions } from "../base/error.js";
import { keepsRunning } from "../base/platform.js";
import { TOKEN_CACHE, TokenCache } from "../calls/access-token.js";
import { distinct, modeOf, READ } from "../calls/claims.js";
import { FRESH_HEADER, isDataPath } from "../calls/fresh.js";
import { WITH_DEADLINES } from "../calls/policy.js";
import { CALL_OPTIONS, query, READ_OPTIONS, Transport, WRITE_OPTIONS } from "../calls/transport.js";
import { Limiter } from "../limits/limiter.js";
import { watch } from "../watches/watch.js";
import { LOCAL } from "../wire/local.js";
import { importLines } from "./backup.js";
import { Trigger, View } from "./definitions.js";
import * as handles from "./handles.js";
import { INTERNALS } from "./internals.js";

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

/** A client for one Dayfly cluster. Its methods are documented in index.d.ts. */
export class Dayfly {
  #transport;

  constructor(/** @type {string | URL | readonly (string | URL)[]} */ urls, /** @type {ClientOptions} */ options = {}) {
    checkOptions(options, [...CONNECTION_OPTIONS, ...DATA_OPTIONS]);
    options = withTokenCache(options);
    this.#transport = new Transport(urls, options);
    this.session = this.#transport.session;
    /** @type {Dayfly | undefined} */
    let sessionless;
    const value = {
      transport: this.#transport,
      urls: String(urls),
      fresh: options.fresh,
      keepsRunning: keepsRunning() && !options[LOCAL]?.mayFreeze,
      limits: { scopes: new Map(), held: new Map() },
      withoutSession: () => (sessionless ??= new Dayfly(urls, { ...options, session: false, fresh: false })),
    };
    // UI frameworks leave a frozen object out of their proxies.
    Object.defineProperty(this, INTERNALS, { value: Object.freeze(value) });
    bindMethods(this);
  }

  gcounter = this.#factory(handles.GrowingCounter, "gcounter");
  pncounter = this.#factory(handles.Counter, "pncounter");
  bcounter = this.#factory(handles.BoundedCounter, "bcounter");
  lexcounter = this.#factory(handles.Counter, "lexcounter");
  gset = this.#factory(handles.GrowingSet, "gset");
  orset = this.#factory(handles.ElementSet, "orset");
  rwset = this.#factory(handles.ElementSet, "rwset");
  twopset = this.#factory(handles.ElementSet, "twopset");
  lwwregister = this.#factory(handles.Register, "lwwregister");
  mvregister = this.#factory(handles.Register, "mvregister");
  maxregister = this.#factory(handles.Register, "maxregister");
  minregister = this.#factory(handles.Register, "minregister");
  ivar = this.#factory(handles.Register, "ivar");
  ewflag = this.#factory(handles.Flag, "ewflag");
  dwflag = this.#factory(handles.Flag, "dwflag");
  map = this.#factory(handles.FieldMap, "map");
  pair = this.#factory(handles.Pair, "pair");
  view = (/** @type {string} */ name) => new View(this.#transport, "views", name);
  trigger = (/** @type {string} */ name) => new Trigger(this.#transport, "triggers", name);
  limiter = (/** @type {string} */ name, /** @type {import("../../index.js").LimiterOptions} */ options) =>
    new Limiter(this, name, options);

  /**
   * @template H
   * @param {new (transport: Transport, type: string, key: string) => H} Handle
   * @param {string} type
   * @returns {(key: string) => H}
   */
  #factory(Handle, type) {
    return (key) => new Handle(this.#transport, type, key);
  }

  forgetToken() {
    this.#transport.forgetToken();
  }

  async batch(/** @type {unknown[]} */ operations, /** @type {Options & {changed?: boolean}} */ options = {}) {
    checkOptions(options, [...WRITE_OPTIONS, "changed"]);
    if (!Array.isArray(operations)) throw new TypeError("a batch must be an array of operations");
    const prefer = options.changed && "return=representation";
    const body = operations.map(handles.toWire);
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
    return handles.toStanding(await this.page({ ...filter, rank: handles.rankedName(key) }, options));
  }

  /**
   * @param {string} key
   * @param {Query | undefined} filter
   * @param {Options | undefined} options
   */
  watchRank(key, filter, options) {
    const path = `/v1/data${query({ ...filter, rank: handles.rankedName(key) })}`;
    return watch(this.#transport, path, handles.toStanding, options);
  }

  watch(/** @type {Query | undefined} */ filter, /** @type {Options | undefined} */ options) {
    return watch(this.#transport, `/v1/data${query(filter)}`, (page) => page, options);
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

  members(/** @type {Options | undefined} */ options) {
    return Array.fromAsync(this.#pages("/v1/members", "members", {}, options));
  }

  watchMembers(/** @type {Options | undefined} */ options) {
    return watch(this.#transport, "/v1/members?limit=10000", ({ members }) => members, options);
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

  async #get(/** @type {string} */ path, /** @type {Query | undefined} */ filter, /** @type {Options} */ options = {}) {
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
