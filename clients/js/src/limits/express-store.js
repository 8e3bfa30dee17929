// The store for express-rate-limit. It is documented in express.d.ts.

import { keyFor } from "../base/bounds.js";
import { checkOptions, checkStore } from "../base/error.js";
import { asStep, COUNT, READ } from "../calls/claims.js";
import { bestEffort, urgent } from "../calls/policy.js";
import { FixedCounts } from "./counts.js";
import { claimScope, remember } from "./tables.js";
import { total, Window } from "./window.js";

const DEFAULT_PREFIX = "rate-limit/";
/** A refund must follow the earlier hits, but need not wait for other refunds. */
const REFUND = "refund";
const COLLISION =
  "two rate limits would share their counters: give each its own store, as in " +
  'rateLimitStore(db, { prefix: "logins/" })';

/**
 * @param {import("../../index.js").Dayfly} db
 * @param {import("../../express.js").RateLimitStoreOptions} options
 * @returns {import("../../express.js").RateLimitStore}
 */
export function rateLimitStore(db, options = {}) {
  checkOptions(options, ["prefix", "deadlineMs"]);
  const { deadlineMs } = options;
  const [read, write] = [urgent({ deadlineMs }), bestEffort({ deadlineMs })];
  let { prefix = DEFAULT_PREFIX } = options;
  checkStore(db, prefix);
  let [windowMs, problem] = [0, "pass the store to rateLimit() first, with a windowMs above 0"];
  /** @type {Map<string, import("./window.js").Slot>} The store's hits that it can refund without a read. */
  const ownHits = new Map();
  const windowOf = (/** @type {string} */ id) => {
    if (!(windowMs > 0)) throw new TypeError(problem);
    return new Window(db, new FixedCounts(db, keyFor(prefix, id), windowMs));
  };
  return {
    get prefix() {
      return prefix;
    },
    localKeys: false,
    init(settings) {
      const isNamed = options.prefix !== undefined;
      const scope = options.prefix ?? defaultScope(settings);
      // Limits with the same prefix and window share their counters on purpose.
      const isFree = claimScope(db, `fixed ${scope}`, isNamed ? settings.windowMs : {});
      if (!isFree || (windowMs > 0 && windowMs !== settings.windowMs)) {
        // Newer versions of express-rate-limit only log this error, so requests must fail too.
        [windowMs, problem] = [0, COLLISION];
        throw new TypeError(COLLISION);
      }
      [prefix, windowMs] = [scope, settings.windowMs];
    },
    async get(id) {
      const window = windowOf(id);
      const slots = await window.inOrder(READ, read, (turn) => window.read(asStep(read, turn)));
      return slots.length > 0 ? toHits(slots) : undefined;
    },
    async increment(id) {
      const window = windowOf(id);
      // A reset from now on must also forget this hit.
      const own = ownHits.get(window.key) ?? remember(ownHits, window.key, { count: 0, endsAt: 0 });
      const { slots, endsAt } = await window.inOrder(COUNT, write, (turn) => window.add(1, asStep(write, turn)));
      Object.assign(own, { count: endsAt === own.endsAt ? own.count + 1 : 1, endsAt });
      return toHits(slots);
    },
    async decrement(id) {
      const window = windowOf(id);
      const own = ownHits.get(window.key);
      const isOwn = own !== undefined && own.count > 0 && own.endsAt > Date.now();
      if (isOwn) own.count--;
      const refund = async (/** @type {import("../calls/claims.js").Turn} */ turn) => {
        const [slot] = isOwn ? [own] : await window.read(asStep(read, turn));
        if (slot) await window.refund(1, slot.endsAt, asStep(write, turn));
      };
      await window.inOrder(REFUND, write, refund, isOwn);
    },
    async resetKey(id) {
      const window = windowOf(id);
      ownHits.delete(window.key);
      await window.delete(write);
    },
    async resetAll() {
      for await (const { key } of db.list({ prefix, type: "pncounter" })) {
        ownHits.delete(key);
        await db.pncounter(key).delete();
      }
    },
  };
}

function defaultScope(/** @type {{windowMs: number, limit?: unknown}} */ { windowMs, limit }) {
  return `${DEFAULT_PREFIX}${typeof limit === "number" ? limit : "some"}-per-${windowMs}ms/`;
}

function toHits(/** @type {import("./window.js").Slot[]} */ slots) {
  return { totalHits: total(slots), resetTime: new Date(slots[slots.length - 1].endsAt) };
}
