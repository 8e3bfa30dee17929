// The store for express-rate-limit. It is documented in express.d.ts.

import { keyFor } from "../base/bounds.js";
import { checkOptions, checkStore } from "../base/error.js";
import { asStep, COUNT, READ } from "../calls/claims.js";
import { bestEffort, urgent } from "../calls/policy.js";
import { HoldingWindow } from "./held-hits.js";
import { OwnHits } from "./own-hits.js";
import { claimScope } from "./scopes.js";
import { FixedWindow, total } from "./windows.js";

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
  const [read, write] = [asStep(urgent({ deadlineMs })), asStep(bestEffort({ deadlineMs }))];
  let { prefix = DEFAULT_PREFIX } = options;
  checkStore(db, prefix);
  let [windowMs, problem] = [0, "pass the store to rateLimit() first, with a windowMs above 0"];
  const ownHits = new OwnHits();
  const windowOf = (/** @type {string} */ id) => {
    if (!(windowMs > 0)) throw new TypeError(problem);
    return new HoldingWindow(db, new FixedWindow(db, keyFor(prefix, id), windowMs));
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
      const slots = await window.asOneCall(READ, read, (step) => window.read(step));
      return slots.length > 0 ? toHits(slots) : undefined;
    },
    async increment(id) {
      const window = windowOf(id);
      const own = ownHits.of(window.key);
      const { slots, endsAt } = await window.asOneCall(COUNT, write, (step) => window.add(1, step));
      own.add(endsAt);
      return toHits(slots);
    },
    async decrement(id) {
      const window = windowOf(id);
      const endsAt = ownHits.of(window.key).take();
      if (endsAt !== undefined) return window.asOneCall(REFUND, write, (step) => window.refund(1, endsAt, step));
      await window.inOrder(REFUND, read, async (turn) => {
        const [slot] = await window.read(asStep(read, turn));
        if (slot) await window.refund(1, slot.endsAt, asStep(write, turn));
      });
    },
    async resetKey(id) {
      const window = windowOf(id);
      ownHits.forget(window.key);
      await window.delete(write);
    },
    async resetAll() {
      for await (const { key } of db.list({ prefix, type: "pncounter" })) {
        ownHits.forget(key);
        await db.pncounter(key).delete();
      }
    },
  };
}

function defaultScope(/** @type {{windowMs: number, limit?: unknown}} */ { windowMs, limit }) {
  return `${DEFAULT_PREFIX}${typeof limit === "number" ? limit : "some"}-per-${windowMs}ms/`;
}

function toHits(/** @type {import("./windows.js").Slot[]} */ slots) {
  return { totalHits: total(slots), resetTime: new Date(slots[slots.length - 1].endsAt) };
}
