import type { Dayfly, Freshness } from "./index.js";

/**
 * Returns a store for express-session, in which no request can undo a logout. The first argument is
 * the express-session module, which provides the store's base class.
 */
export function sessionStore<Store>(
  expressSession: { Store: abstract new () => Store },
  db: Dayfly,
  options?: SessionStoreOptions,
): Store & Required<Store>;

export interface SessionStoreOptions {
  /** The start of the sessions' key names. Default: "session/". */
  prefix?: string;
  /** How long an idle session lasts if its cookie has no `maxAge`. Default: one day. */
  ttlMs?: number;
  /** How long to wait for an unknown session after a read that was not fresh. Default: 250. */
  waitMs?: number;
  /** The deadline of each request to the database. Default: the client's if set, or else 1800. */
  deadlineMs?: number;
  /**
   * What a login, change or logout does while the broker is away. With "accept", the default, it
   * takes effect at one replica, and at the others after the outage. With "fail", it fails.
   */
  outage?: "accept" | "fail";
  /** Whether loading a session waits for changes made at other servers. Default: "best-effort". */
  fresh?: Freshness;
}

/** Returns a store for express-rate-limit. A client's window starts with its first request. */
export function rateLimitStore(db: Dayfly, options?: RateLimitStoreOptions): RateLimitStore;

export interface RateLimitStoreOptions {
  /** The start of the counters' key names. Give each limit its own. Default: "rate-limit/". */
  prefix?: string;
  /** The deadline of each request to the database. Default: the client's if set, or else 1800. */
  deadlineMs?: number;
}

export interface RateLimitStore {
  readonly prefix: string;
  readonly localKeys: false;
  init(options: { windowMs: number }): void;
  get(id: string): Promise<RateLimitHits | undefined>;
  increment(id: string): Promise<RateLimitHits>;
  decrement(id: string): Promise<void>;
  resetKey(id: string): Promise<void>;
  resetAll(): Promise<void>;
}

export type RateLimitHits = { totalHits: number; resetTime: Date };
