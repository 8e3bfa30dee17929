// Selects and deletes the cache entries that make room for a write. `_eviction.py` has the same
// rules.
//
// A large entry may be written until the store is `maxStorePercent` full, and evicts only large
// entries. Small ones may take that percentage of the room that other data leaves, and are evicted
// last.

import { ignoring } from "../base/error.js";
import { asStep, IMMEDIATE } from "../calls/claims.js";
import { bestEffort, STORE_PERCENT, urgent } from "../calls/policy.js";
import { inBatches } from "./cache-entries.js";

/**
 * @typedef {import("../../index.js").Dayfly} Dayfly
 * @typedef {import("../../index.js").BatchChange} BatchChange
 * @typedef {import("../../index.js").CallOptions} CallOptions
 * @typedef {() => Promise<Error | undefined>} Attempt Sends a write, and returns its `store_full` error, if any.
 *
 * @typedef {object} Candidate The keys of one entry.
 * @property {string} name
 * @property {BatchChange[]} deletions
 * @property {number} bytes
 * @property {number} expiresAt
 * @property {boolean} isCounter
 */

export const SMALL_BYTES_MAX = 4096;
export const KEYV_PREFIX = "keyv/";
const DJANGO_PREFIX = "django-cache/";
/** An eviction lists the whole cache, so it frees this fraction to pay for many writes. */
const EVICTED_FRACTION = 0.1;
/** How often one write evicts, if other processes keep taking the room. */
const EVICTIONS_MAX = 16;
/** Each client remembers between this many and twice as many of its latest hits. */
const HITS_KEPT = 4096;
/** How long a measurement of the other data is used. */
const MEASUREMENT_MS = 60_000;
/** If the access token may not read the store's size, small entries may take this much in any case. */
const UNMEASURED_BYTES = 4 << 20;
/** After a listing that found nothing to evict, the next one waits this many times as long. */
const PAUSE_FACTOR = 50;
const PAUSE_MIN_MS = 1000;

const ignoreForbidden = ignoring("forbidden");

/** The state that all caches of one client share. */
class Caches {
  /** @type {WeakMap<Dayfly, Caches>} */
  static #byClient = new WeakMap();
  prefixes = new Set([KEYV_PREFIX, DJANGO_PREFIX]);
  /** @type {Promise<boolean | undefined> | undefined} The running eviction of `evictingCaches`. */
  forLogins;
  #hits = new Set();
  #olderHits = new Set();
  /** @type {Promise<unknown>} */
  #queue = Promise.resolve();

  static of(/** @type {Dayfly} */ db) {
    const caches = Caches.#byClient.get(db) ?? new Caches();
    Caches.#byClient.set(db, caches);
    return caches;
  }

  noteHit(/** @type {string} */ name) {
    if (this.#hits.size >= HITS_KEPT) [this.#hits, this.#olderHits] = [new Set(), this.#hits];
    this.#hits.add(name);
  }

  /**
   * Runs one task at a time, since concurrent evictions would each free room for all writes.
   * @template T
   * @param {() => Promise<T>} task
   */
  inTurn(task) {
    const result = this.#queue.then(task);
    this.#queue = result.catch(() => {});
    return result;
  }

  /** Selects large entries, or small ones if there are no others. */
  select(/** @type {Candidate[]} */ candidates, { excess = 0, includesSmall = true, fraction = EVICTED_FRACTION }) {
    const large = candidates.filter(({ bytes }) => bytes > SMALL_BYTES_MAX);
    const eligible = large.length === 0 && includesSmall ? candidates : large;
    const wasHit = (/** @type {Candidate} */ { name }) => Number(this.#hits.has(name) || this.#olderHits.has(name));
    eligible.sort(
      (a, b) =>
        sizeClass(b) - sizeClass(a) ||
        wasHit(a) - wasHit(b) ||
        Number(a.isCounter) - Number(b.isCounter) ||
        a.expiresAt - b.expiresAt,
    );
    let wanted = totalBytes(candidates) * fraction + (large.length > 0 ? excess : 0);
    const last = eligible.findIndex(({ bytes }) => (wanted -= bytes) <= 0);
    return last < 0 ? eligible : eligible.slice(0, last + 1);
  }
}

/** Keeps one cache within its share of the store. */
export class Eviction {
  #db;
  #caches;
  #prefix;
  #percent;
  #options;
  /** The options of the writes that store entries. */
  #write;
  /** How full the store may be for a small entry, and until when that holds. */
  #small = { percent: 0, until: 0 };
  /** The end of the pause for each kind of entry. */
  #pausedUntil = { small: 0, large: 0 };

  /**
   * @param {Dayfly} db
   * @param {{prefix: string, percent: number, write: import("../../index.js").WriteOptions}} options
   */
  constructor(db, { prefix, percent, write }) {
    this.#db = db;
    this.#caches = Caches.of(db);
    this.#caches.prefixes.add(prefix);
    this.#prefix = prefix;
    this.#percent = percent;
    this.#options = { deadlineMs: write.deadlineMs };
    this.#write = write;
  }

  noteHit(/** @type {string} */ name) {
    this.#caches.noteHit(name);
  }

  /**
   * Sends a batch, and evicts entries until it fits. Rejects with `store_full` if it cannot fit.
   * The caller must have claimed its keys.
   * @param {BatchChange[]} batch
   * @param {boolean} isSmall
   * @param {import("../calls/claims.js").Turn} turn
   */
  async write(batch, isSmall, turn) {
    const kind = isSmall ? "small" : "large";
    const attempt = () => this.#attempt(batch, kind);
    const rejection = await this.#attempt(batch, kind, turn);
    if (!rejection) return;
    const error = await this.#caches.inTurn(async () => {
      if (performance.now() < this.#pausedUntil[kind]) return rejection;
      return this.#evictFor(attempt, kind).catch((failure) => {
        // The waiting writes must not run into the same timeout one after another.
        this.#pausedUntil.small = this.#pausedUntil.large = performance.now() + PAUSE_MIN_MS;
        throw failure;
      });
    });
    if (error) throw error;
  }

  async #attempt(/** @type {BatchChange[]} */ batch, /** @type {"small" | "large"} */ kind, turn = IMMEDIATE) {
    const percent = kind === "small" && performance.now() < this.#small.until ? this.#small.percent : this.#percent;
    const error = await fullness(this.#db.batch(batch, asStep({ ...this.#write, [STORE_PERCENT]: percent }, turn)));
    if (!error) this.#pausedUntil[kind] = 0;
    return error;
  }

  async #evictFor(/** @type {Attempt} */ attempt, /** @type {"small" | "large"} */ kind) {
    for (let count = 0; count < EVICTIONS_MAX; count++) {
      if (!(await attempt())) return undefined;
      const began = performance.now();
      const candidates = await listCandidates(this.#db, this.#prefix, this.#options);
      const excess = await this.#measure(candidates);
      // The measurement may admit the entry, or another process may have evicted meanwhile.
      const error = await attempt();
      if (!error) return undefined;
      const victims = this.#caches.select(candidates, { excess, includesSmall: kind === "small" });
      if (victims.length === 0) {
        this.#pausedUntil[kind] = began + Math.max((performance.now() - began) * PAUSE_FACTOR, PAUSE_MIN_MS);
        return error;
      }
      await deleteAll(this.#db, victims, this.#options);
    }
    return attempt();
  }

  /** Updates the percentage for small entries, and returns the bytes above that for large ones. */
  async #measure(/** @type {Candidate[]} */ candidates) {
    const status = await this.#db.status(urgent(this.#options)).catch(ignoreForbidden);
    const usage = /** @type {Record<string, number> | undefined} */ (status?.usage);
    const until = performance.now() + MEASUREMENT_MS;
    if (!usage) {
      this.#small = { percent: totalBytes(candidates) < UNMEASURED_BYTES ? 100 : this.#percent, until };
      return 0;
    }
    const used = usage.data + usage.writers + usage.sequenced_keys;
    const otherShare = Math.max(used - totalBytes(candidates), 0) / usage.limit;
    this.#small = { percent: Math.min(Math.ceil(this.#percent + otherShare * (100 - this.#percent)), 100), until };
    return Math.max(used - (usage.limit * this.#percent) / 100, 0);
  }
}

/**
 * Runs a write that outranks cached data, such as a login. If the store is full, evicts from the
 * client's caches and those with a default prefix, and retries.
 * @param {Dayfly} db
 * @param {() => Promise<unknown>} write
 * @param {CallOptions} options
 */
export async function evictingCaches(db, write, options = {}) {
  const caches = Caches.of(db);
  for (let count = 0; ; count++) {
    const error = await fullness(write());
    if (!error) return;
    if (count === EVICTIONS_MAX) throw error;
    // Concurrent writes share one eviction. If they keep using up its room, it takes all entries.
    const fraction = count < EVICTIONS_MAX / 2 ? EVICTED_FRACTION : 1;
    caches.forLogins ??= evictFromAll(db, caches, fraction, options).finally(() => (caches.forLogins = undefined));
    if (!(await caches.forLogins)) throw error;
  }
}

/** Returns whether it freed anything. */
async function evictFromAll(
  /** @type {Dayfly} */ db,
  /** @type {Caches} */ caches,
  /** @type {number} */ fraction,
  /** @type {CallOptions} */ options,
) {
  const listings = [...caches.prefixes].map((prefix) => listCandidates(db, prefix, options).catch(ignoreForbidden));
  const candidates = (await Promise.all(listings)).flatMap((listing) => listing ?? []);
  const victims = caches.select(candidates, { fraction });
  return deleteAll(db, victims, options).then(() => victims.length > 0, ignoreForbidden);
}

async function listCandidates(
  /** @type {Dayfly} */ db,
  /** @type {string} */ prefix,
  /** @type {CallOptions} */ options,
) {
  /** @type {Map<string, Candidate>} */
  const found = new Map();
  const keys = db.keys({ prefix, details: true, limit: 1000 }, { ...urgent(options), fresh: false });
  for await (const { key: name, type, bytes = 0, expires_at: expiresAt, value } of keys) {
    // Keyv is also used for permanent data.
    if (prefix !== DJANGO_PREFIX && (type !== "lwwregister" || expiresAt === undefined)) continue;
    const entry = found.get(name) ?? { name, deletions: [], bytes: 0, expiresAt: Number.MAX_VALUE, isCounter: false };
    found.set(name, entry);
    entry.deletions.push({ type, key: name, delete: true });
    entry.bytes += bytes;
    entry.expiresAt = expiresAt ?? entry.expiresAt;
    entry.isCounter ||= type === "lwwregister" && typeof value === "number";
  }
  return [...found.values()];
}

async function deleteAll(
  /** @type {Dayfly} */ db,
  /** @type {Candidate[]} */ victims,
  /** @type {CallOptions} */ options,
) {
  for (const batch of inBatches(victims.map(({ deletions }) => deletions))) {
    // The writes that have claimed these keys may be waiting for this eviction.
    await db.batch(batch.flat(), asStep(bestEffort(options)));
  }
}

/** Returns the error of a write that found the store too full. Any other error rejects. */
function fullness(/** @type {Promise<unknown>} */ write) {
  return write.then(
    () => undefined,
    (error) => (error.code === "store_full" ? /** @type {Error} */ (error) : Promise.reject(error)),
  );
}

/** Sizes count in powers of two, so that the deadline decides among similar entries. */
function sizeClass(/** @type {Candidate} */ { bytes }) {
  return Math.floor(Math.log2(Math.max(bytes, 1024)));
}

function totalBytes(/** @type {Candidate[]} */ candidates) {
  return candidates.reduce((total, { bytes }) => total + bytes, 0);
}
