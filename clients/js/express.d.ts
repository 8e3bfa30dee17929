import type { Dayfly } from "./index.js";
import type { SessionOptions } from "./sessions.js";

/**
 * Returns a store for express-session, in which no request can undo a logout. The first argument is
 * the express-session module, which provides the store's base class.
 */
export function sessionStore<Store>(
  expressSession: { Store: abstract new () => Store },
  db: Dayfly,
  options?: SessionStoreOptions,
): Store & Required<Store>;

export interface SessionStoreOptions extends SessionOptions {
  /** How long an idle session lasts if its cookie has no `maxAge`. Default: one day. */
  ttlMs?: number;
}

/** Returns a store for express-rate-limit. A client's window starts with its first request. */
export function rateLimitStore(db: Dayfly, options?: RateLimitStoreOptions): RateLimitStore;

export interface RateLimitStoreOptions {
  /**
   * The start of the counters' key names. The default is "rate-limit/" and the limit's settings, so
   * only limits with the same `limit` and `windowMs` need their own.
   */
  prefix?: string;
  /** The deadline of each request to the database. Default: the client's if set, or else 1800. */
  deadlineMs?: number;
}

export interface RateLimitStore {
  readonly prefix: string;
  readonly localKeys: false;
  init(options: { windowMs: number; limit?: unknown }): void;
  get(id: string): Promise<RateLimitHits | undefined>;
  increment(id: string): Promise<RateLimitHits>;
  decrement(id: string): Promise<void>;
  resetKey(id: string): Promise<void>;
  resetAll(): Promise<void>;
}

export type RateLimitHits = { totalHits: number; resetTime: Date };
