import type { Dayfly, Freshness } from "./index.js";

/** A storage adapter for Keyv 5 and 6, as in `new Keyv(new KeyvDayfly(db))`. It never closes `db`. */
export class KeyvDayfly {
  constructor(db: Dayfly, options?: KeyvDayflyOptions);
  opts: { dialect: string; url: string };
  namespace?: string | undefined;
  on(event: string, listener: (...all: any[]) => void): this;
  get(key: string): Promise<any>;
  getMany(keys: string[]): Promise<any[]>;
  has(key: string): Promise<boolean>;
  hasMany(keys: string[]): Promise<boolean[]>;
  set(key: string, value: unknown, ttlMs?: number): Promise<boolean>;
  setMany(entries: { key: string; value: unknown; ttl?: number }[]): Promise<any>;
  delete(key: string): Promise<boolean>;
  deleteMany(keys: string[]): Promise<any>;
  clear(): Promise<void>;
  iterator(): AsyncGenerator<[key: string, value: any], void>;
}
export default KeyvDayfly;

export interface KeyvDayflyOptions {
  /** The start of the key names. Default: "keyv/". */
  prefix?: string;
  /** The deadline of each request to the database. Default: the client's if set, or else 1800. */
  deadlineMs?: number;
  /** Whether reads wait for the writes of other processes. Default: the client's option. */
  fresh?: Freshness;
  /**
   * Whether a write fails while the broker is away. With "accept" it succeeds, and is lost if its
   * replica dies. Default: "fail".
   */
  outage?: "fail" | "accept";
  /**
   * How full the database may be before a write evicts entries that have a TTL, or else fails. Small
   * entries with a TTL may take this percentage of the room that other data leaves. Default: 80.
   */
  maxStorePercent?: number;
}
