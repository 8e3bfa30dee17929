// The keys of login sessions. Python's `_logins.py` has the same layout and rules.

import { internals } from "../api/internals.js";
import { checkOptions, checkStore, DayflyError, ignoring } from "../base/error.js";
import { evictingCaches } from "../cache/eviction.js";
import { asStep } from "../calls/claims.js";
import { checkFresh } from "../calls/fresh.js";
import {
  ACCEPT_INCOMPLETE,
  bestEffort,
  confirmed,
  LINGERS,
  OUTAGE,
  SLOW_BROKER_MS,
  urgent,
  URGENT_DEADLINE_MS,
  WITH_DEADLINES,
} from "../calls/policy.js";
import { RecentRenewals } from "./recent-renewals.js";

/**
 * @typedef {{text: string, expiresAt?: number}} StoredSession
 * @typedef {import("../calls/claims.js").Turn} Turn
 */

const TYPES = /** @type {const} */ (["dwflag", "lwwregister"]);
const DAY_MS = 86_400_000;
/** How long a logout is recorded: the default retention, for which a replica may lag. */
const LOGOUT_SECONDS = 7200;
const UNDECIDED =
  "this replica cannot tell whether the session is valid: " +
  "it is cut off from the broker, or a proxy drops the header dayfly-fresh";

/**
 * A session is two keys of the same name: a register with its text, and a disable-wins flag that
 * says whether it is valid. Deleting the register cannot end a session, because a concurrent or
 * later save would write it again. The flag can, because only `create` enables it.
 *
 * By default, logins, changes and logouts need the broker's confirm, and a load must be fresh. It
 * therefore sees each of them that has succeeded. Only a fresh read can show that there is no
 * session.
 *
 * The methods that take an id must run inside `inOrder`, except for `touch` and `destroy`.
 */
export class StoredSessions {
  #db;
  #prefix;
  #fresh;
  /** The options of the queue, of reads, of renewals, of the writes of a login, and of all other writes. */
  #calls;
  #renewals = new RecentRenewals();

  /**
   * @param {import("../../index.js").Dayfly} db
   * @param {import("../../sessions.js").SessionOptions} options
   */
  constructor(db, options) {
    checkOptions(options, ["prefix", "ttlMs", "deadlineMs", "outage", "fresh"]);
    const { prefix = "session/", ttlMs = DAY_MS, deadlineMs, outage = "fail" } = options;
    // A write that succeeds in an outage is of no use unless its session can be loaded.
    const { fresh = outage === "fail" ? true : "best-effort" } = options;
    checkFresh(fresh);
    if (!["existing", "accept", "fail"].includes(outage)) {
      throw new TypeError('outage must be "existing", "accept" or "fail"');
    }
    if (ttlMs === Infinity) throw new TypeError("ttlMs must be finite");
    checkStore(db, prefix);
    this.#db = db;
    this.#prefix = prefix;
    this.#fresh = fresh;
    this.ttlMs = ttlMs;
    const call = { deadlineMs };
    this.#calls = {
      // The call in front may be waiting for a slow broker.
      queue: { deadlineMs: deadlineMs ?? URGENT_DEADLINE_MS + SLOW_BROKER_MS },
      read: urgent(call),
      renewal: bestEffort(call),
      unawaitedRenewal: { ...bestEffort(call), [LINGERS]: true },
      login: confirmed(outage === "accept" ? "accept" : "fail", call),
      change: confirmed(outage === "fail" ? "fail" : "accept", call),
    };
  }

  /**
   * Runs a task as one call on a session. See `Transport.inOrder`.
   * @template T
   * @param {string} id
   * @param {string | undefined} mode
   * @param {(turn: Turn) => Promise<T>} task
   */
  inOrder(id, mode, task, startsAtOnce = true) {
    return internals(this.#db).transport.inOrder(
      [{ key: this.#prefix + id, mode }],
      this.#calls.queue,
      task,
      startsAtOnce,
    );
  }

  /**
   * Renews a session, unless that has just been done. Only a process that may be frozen after its
   * response waits for the renewal, and sees its error.
   */
  async touch(/** @type {string} */ id, /** @type {number} */ expiresIn) {
    if (this.#renewals.covers(id, expiresIn)) return;
    if (!internals(this.#db).keepsRunning) {
      return this.inOrder(id, `renew ${Math.round(expiresIn)}`, (turn) => this.renew(id, expiresIn, turn));
    }
    this.#renewals.add(id, expiresIn);
    // After a failure, the session's next request tries again.
    this.#renew(id, expiresIn, this.#calls.unawaitedRenewal).catch(() => this.#renewals.delete(id));
  }

  /**
   * Returns null if there is no such session, and throws if the replica cannot tell.
   * @returns {Promise<StoredSession | null>}
   */
  async load(/** @type {string} */ id, /** @type {Turn} */ turn) {
    const handles = TYPES.map((type) => ({ type, key: this.#prefix + id }));
    const needsFresh = this.#fresh === true;
    for (const fresh of /** @type {const} */ ([this.#fresh && "best-effort", "best-effort"])) {
      const options = { ...this.#calls.read, fresh, [WITH_DEADLINES]: true, [OUTAGE]: needsFresh ? "fail" : undefined };
      /** @type {{values: unknown[], deadlines?: (number | undefined)[], isFresh?: boolean}} */
      const { values, deadlines, isFresh } = await this.#db.read(handles, asStep(options, turn));
      const [isValid, text] = values;
      if (isValid && typeof text === "string" && (isFresh || !needsFresh)) return { text, expiresAt: deadlines?.[1] };
      if (isValid === false || isFresh) return null;
    }
    throw new DayflyError("not_yet", UNDECIDED, { status: 503 });
  }

  /** Returns true for a valid session, false after a logout, and undefined for an id that this replica lacks. */
  async localValidity(/** @type {string} */ id) {
    const local = asStep({ ...this.#calls.read, fresh: false, [ACCEPT_INCOMPLETE]: true });
    const flag = await this.#db.dwflag(this.#prefix + id).read(local);
    return flag.exists ? flag.value : undefined;
  }

  /**
   * Stores a session's text. Only the first save may set `isFirst`, which would undo a logout.
   * @param {string} id
   * @param {{text: string, expiresIn: number, isFirst?: boolean, isLogin?: boolean}} save
   * @param {Turn} [turn]
   */
  async save(id, { text, expiresIn, isFirst, isLogin }, turn) {
    const key = this.#prefix + id;
    this.#renewals.delete(id);
    const flag = { type: "dwflag", key, [isFirst ? "enable" : "expire"]: true, expiresIn };
    await this.#write([{ type: "lwwregister", key, set: text, expiresIn }, flag], isLogin, turn);
  }

  renew(/** @type {string} */ id, /** @type {number} */ expiresIn, /** @type {Turn} */ turn) {
    return this.#renew(id, expiresIn, asStep(this.#calls.renewal, turn));
  }

  /** @type {(id: string, expiresIn: number, options: import("../calls/policy.js").Options) => Promise<void>} */
  async #renew(id, expiresIn, options) {
    const renewals = TYPES.map(
      (type) => /** @type {const} */ ({ type, key: this.#prefix + id, expire: true, expiresIn }),
    );
    // If the replica has no room for more unconfirmed writes, a later request renews the session.
    await this.#db.batch(renewals, options).catch(ignoring("busy"));
  }

  destroy(/** @type {string} */ id, isLogin = false) {
    const key = this.#prefix + id;
    const data = { type: "lwwregister", key, delete: true };
    return this.inOrder(id, undefined, async (turn) => {
      try {
        await this.#write([data, { type: "dwflag", key, disable: true, expiresIn: LOGOUT_SECONDS }], isLogin, turn);
      } catch (error) {
        if (error.code !== "store_full") throw error;
        // There is no room to record the logout, but a session without a flag is invalid too.
        await this.#write([data, { type: "dwflag", key, delete: true }], isLogin, turn);
      }
    });
  }

  /** @type {(operations: any[], isLogin: boolean | undefined, turn: Turn | undefined) => Promise<void>} */
  #write(operations, isLogin, turn) {
    const options = asStep(isLogin ? this.#calls.login : this.#calls.change, turn);
    return evictingCaches(this.#db, () => this.#db.batch(operations, options), { deadlineMs: options.deadlineMs });
  }

  /** @returns {Promise<Set<string>>} */
  async validIds() {
    const flags = await Array.fromAsync(
      this.#db.list({ prefix: this.#prefix, type: "dwflag" }, { fresh: this.#fresh }),
    );
    return new Set(flags.filter(({ value }) => value).map(({ key }) => key.slice(this.#prefix.length)));
  }

  /** @returns {Promise<Map<string, StoredSession>>} */
  async all() {
    const [ids, sessions] = [await this.validIds(), new Map()];
    for await (const entry of this.#db.list({ prefix: this.#prefix, type: "lwwregister" })) {
      const { key, value, expires_at: expiresAt } = /** @type {typeof entry & {expires_at?: number}} */ (entry);
      const id = key.slice(this.#prefix.length);
      if (ids.has(id) && typeof value === "string") sessions.set(id, { text: value, expiresAt });
    }
    return sessions;
  }
}
