/**
 * A client for one Dayfly cluster. Only watches hold connections open, so there is no `close()`.
 */
export class Dayfly {
  /** Sends requests to the first URL, and fails over to the next one when a request fails. */
  constructor(urls: string | URL | readonly (string | URL)[], options?: Options);
  readonly session: Session;
  /**
   * Discards the result of `fetchToken`, and restarts the watches with a new token. `useWatch` also
   * drops its value. Call it after a login or logout.
   */
  forgetToken(): void;

  gcounter<N extends Numeric = Count>(key: string): GrowingCounter<N>;
  pncounter<N extends Numeric = Count>(key: string): Counter<N>;
  /**
   * A counter that never falls below zero. A decrement larger than its value fails with
   * `insufficient`.
   */
  bcounter<N extends Numeric = Count>(key: string): BoundedCounter<N>;
  lexcounter<N extends Numeric = Count>(key: string): Counter<N>;
  gset<T = Json>(key: string): GrowingSet<T>;
  /** An add-wins set: an addition wins over a concurrent removal. */
  orset<T = Json>(key: string): ElementSet<T>;
  /** A remove-wins set: a removal wins over a concurrent addition. */
  rwset<T = Json>(key: string): ElementSet<T>;
  /** A two-phase set: a removed element can never be added, even if it was absent when removed. */
  twopset<T = Json>(key: string): ElementSet<T>;
  /** A last-writer-wins register. */
  lwwregister<T = Json>(key: string): Register<T>;
  /** A multi-value register, which keeps all concurrently written values. */
  mvregister<T = Json>(key: string): Register<T, T[]>;
  maxregister<T extends Numeric | JsonNumber = Count>(key: string): Register<T>;
  minregister<T extends Numeric | JsonNumber = Count>(key: string): Register<T>;
  /** A write-once register, which keeps its first value. */
  ivar<T = Json>(key: string): Register<T>;
  /** An enable-wins flag. */
  ewflag(key: string): Flag;
  /** A disable-wins flag. */
  dwflag(key: string): Flag;
  /** `F` describes the fields, as in `{ pears?: { pncounter: number } }`. */
  map<F extends FieldsOf<F> = Fields>(key: string): FieldMap<F>;
  pair(key: string): Pair;

  /** Returns a rate limiter, which counts the hits of each id in the key `NAME/ID`. */
  limiter(name: string, options: LimiterOptions): Limiter;

  /**
   * Returns a handle for a view. `V` is the type of its value: an array of rows, or a number for an
   * aggregate.
   */
  view<V extends Json = Json>(name: string): View<V>;
  views(
    filter?: Pick<Filter, "limit" | "after">,
    options?: CallOptions,
  ): AsyncGenerator<{ view: string; definition: Query; bytes: number }, void>;
  trigger(name: string): Trigger;
  triggers(filter?: Pick<Filter, "limit" | "after">, options?: CallOptions): AsyncGenerator<TriggerStatus, void>;

  /**
   * Applies all operations or none. The result's `changed` describes only the last attempt, so an
   * entry may be false after a retry even though the write took effect.
   */
  batch(
    operations: readonly BatchChange[],
    options?: WriteOptions & { changed?: boolean },
  ): Promise<{ applied: number; changed?: boolean[] }>;
  /** Reads up to 1,000 keys in one request. The value of a missing key is undefined. */
  read<const K extends readonly Key[]>(
    keys: K,
    options?: ReadOptions,
  ): Promise<{ values: { [I in keyof K]: ValueOf<K[I]> | undefined }; observed: string | undefined }>;
  page<T extends Type = Type>(filter?: Filter<T>, options?: ReadOptions): Promise<Page<T>>;
  /** Yields every matching key with its value, fetching pages as needed. */
  list<T extends Type = Type>(filter?: Filter<T>, options?: ReadOptions): AsyncGenerator<Entry<T>, void>;
  keyPage(filter?: KeyFilter, options?: ReadOptions): Promise<{ keys: ListedKey[]; next?: string }>;
  keys(filter?: KeyFilter, options?: ReadOptions): AsyncGenerator<ListedKey, void>;
  /** Returns the position of `key` among the matching keys, or null if it has no numeric value. */
  rank(key: string, filter?: RankFilter, options?: ReadOptions): Promise<Standing | null>;
  watchRank(key: string, filter?: RankFilter, options?: WatchOptions): Watch<Standing | null>;
  count(filter?: Pick<Filter, "prefix" | "type">, options?: ReadOptions): Promise<number>;
  /** Yields one page of a listing, immediately and again whenever it changes. */
  watch<T extends Type = Type>(filter?: Filter<T>, options?: WatchOptions): Watch<Page<T>>;
  /**
   * Yields the lines of an export, without line endings. Views and triggers (`definitions`) are
   * included by default only if there is no prefix.
   */
  export(filter?: { prefix?: string; definitions?: boolean }, options?: CallOptions): AsyncGenerator<string, void>;
  /** Checks the lines of an export, and then sets each item to its exported state. Safe to repeat. */
  import(
    lines: Iterable<string> | AsyncIterable<string>,
    options?: ImportOptions,
  ): Promise<{ imported: number; expired: number }>;
  /** Makes one server save its data, including this session's writes. Returns the saved replicas' names. */
  save(options?: CallOptions): Promise<string[]>;
  members(options?: CallOptions): Promise<Member[]>;
  watchMembers(options?: WatchOptions): Watch<Member[]>;
  status(options?: CallOptions): Promise<Status>;
}

export interface Options extends Omit<ReadOptions, "signal"> {
  /**
   * An access token, or a callback that returns one. The callback runs before every attempt. If it
   * makes a request, use `fetchToken` instead.
   */
  token?: string | (() => string | undefined | Promise<string | undefined>);
  /**
   * Returns a new access token. The client keeps it until it nears its expiry, a replica rejects it,
   * or you call `forgetToken`.
   */
  fetchToken?: () => string | undefined | Promise<string | undefined>;
  /**
   * The header that carries the access token. Use `dayfly-authorization` when `authorization`
   * carries an AWS signature.
   */
  tokenHeader?: "authorization" | "dayfly-authorization";
  headers?: Record<string, string>;
  fetch?: (url: string, init: RequestInit) => Promise<Response>;
  /** Timeout for one attempt. Default: 10,000. */
  timeoutMs?: number;
  /**
   * If false, writes carry no idempotency key and are not retried when their outcome is unknown.
   */
  idempotency?: boolean;
  /**
   * Whether concurrent calls share a request. Default: true in browsers, and in Node unless the
   * global `fetch` has been replaced. Elsewhere, only calls that wait for others on their key do.
   * Edge runtimes never group calls.
   */
  grouping?: boolean;
  /**
   * A session token from `session.export()`. If false, the client does not guarantee
   * read-your-writes.
   */
  session?: string | false;
  /**
   * How long the session waits for writes that may be either delayed or lost, before one call fails
   * with `session_lost`. Default: 20,000. With `Infinity` it waits indefinitely.
   */
  lossTimeoutMs?: number;
  /**
   * Accepts reads from a replica that is still bootstrapping, or a view that is still backfilling.
   * Without it, such a read is retried until its deadline. Writes always wait for the bootstrap.
   */
  acceptIncomplete?: boolean;
  /** Parses a number as a `JsonNumber` if JavaScript would change its text, as with `1.0`. */
  exactNumbers?: boolean;
}

export interface CallOptions {
  signal?: AbortSignal;
  /**
   * Time limit for the whole call, including retries and its wait for earlier calls on its keys, or
   * for each reconnection of a watch. Default: 30,000. May be `Infinity`.
   */
  deadlineMs?: number;
  /** Called with each retryable error. */
  onRetry?: (error: DayflyError) => void;
}

export interface ReadOptions extends CallOptions {
  /** Applies to reads of keys, listings and views. Default: the client's option, or else false. */
  fresh?: Freshness;
}
/**
 * With true, a read returns every write that was acknowledged anywhere before it began, or fails.
 * With "best-effort", it returns the replica's local copy instead of failing.
 */
export type Freshness = boolean | "best-effort";

export interface WatchOptions extends CallOptions {
  /**
   * The watch fails over to the next URL if its stream is silent for this long. Default: 20,000.
   */
  silenceMs?: number;
  /** Keeps watching while the page is hidden, which takes one of a browser's six connections. */
  whileHidden?: boolean;
}

/** The current value and each change. It connects when it is first iterated. */
export interface Watch<V> extends AsyncGenerator<V, void> {
  /** Internal. It tells `useWatch` what is watched. */
  readonly _origin: () => unknown;
}

export interface WriteOptions extends CallOptions {
  /** Your own idempotency key, or false to send none. By default the client generates one. */
  idempotencyKey?: string | false;
  /**
   * The `observed` token of an earlier read. Limits a removal to the writes that this read saw.
   * Passing undefined explicitly throws a `TypeError`.
   */
  observed?: string;
  /**
   * What the write waits for. Default: the server's setting `confirm`. A "best-effort" write waits
   * briefly for the broker, and succeeds without it too.
   */
  confirm?: "local" | "best-effort" | "broker" | "stored";
}

export interface Expiry {
  /** TTL in seconds. Null means that the value never expires. */
  expiresIn?: number | null;
  /**
   * Expiry time as a `Date` or in milliseconds since the Unix epoch. Null means that the value
   * never expires.
   */
  expiresAt?: number | Date | null;
  /** Applies the TTL only where there is none yet. */
  ttlIfNone?: boolean;
}
export type RequiredExpiry = Expiry & ({ expiresIn: number | null } | { expiresAt: number | Date | null });

/** A method that changes only TTLs. Resolves to whether the key exists, unless `minimal` is set. */
export interface Expire<Arguments extends unknown[]> {
  (...all: [...Arguments, options: WriteOptions & RequiredExpiry & { minimal?: false }]): Promise<boolean>;
  (...all: [...Arguments, options: WriteOptions & RequiredExpiry & { minimal: true }]): Promise<undefined>;
}

/** The deadline of a set element or map field. `path` holds the field names that lead to it. */
export type ItemTtl = { path: string[]; type: Type; element?: Json; expiresAt: number };

/**
 * A write method. Resolves to the key's new value, or to undefined with `minimal: true`. An access
 * token without the `read` right must use `minimal`.
 */
export interface Write<Arguments extends unknown[], V> {
  (...all: [...Arguments, options?: WriteOptions & Expiry & { minimal?: false }]): Promise<V>;
  (...all: [...Required<Arguments>, options: WriteOptions & Expiry & { minimal: true }]): Promise<undefined>;
}

/** A write method of a set, map or pair. Resolves to the new value only with `minimal: false`. */
export interface CollectionWrite<Arguments extends unknown[], V> {
  (...all: [...Arguments, options?: WriteOptions & Expiry & { minimal?: true }]): Promise<undefined>;
  (...all: [...Arguments, options: WriteOptions & Expiry & { minimal: false }]): Promise<V>;
}

export type Reading<V> = { value: V; exists: boolean; expiresAt?: number; observed?: string };

export interface Handle<V, Goal = V> extends Key {
  /** Returns the value. A missing key reads as its type's empty value: 0, [], {}, false or null. */
  get(options?: ReadOptions): Promise<V>;
  read(options?: ReadOptions): Promise<Reading<V>>;
  /** Waits until a counter reaches the goal, a set contains it, or a register or flag equals it. */
  until(goal: Goal, options?: CallOptions): Promise<V>;
  /**
   * Yields the current value and then each new one, until the loop exits, the signal aborts or
   * `return()` is called. The watches of a client share one connection.
   */
  watch(options?: WatchOptions): Watch<V>;
  delete(options?: WriteOptions): Promise<void>;
  /** Sets or removes the TTL of the whole key. It writes no value and never recreates the key. */
  expire: Expire<[]>;
  /** Returns the deadlines of elements and fields. `read` returns that of the whole key. */
  ttls(options?: ReadOptions): Promise<ItemTtl[]>;
}

export interface GrowingCounter<N = Count> extends Handle<N, Numeric> {
  increment: Write<[amount?: Numeric], N>;
}
export interface Counter<N = Count> extends GrowingCounter<N> {
  decrement: Write<[amount?: Numeric], N>;
}
export interface BoundedCounter<N = Count> extends Counter<N> {
  /** `locked`, if present, is the part of the value leased to dead or stalled replicas. */
  read(options?: ReadOptions): Promise<Reading<N> & { locked?: N }>;
  /** Releases the locked amount. If the lease holder is still alive, it may be spent twice. */
  unlock: Write<[], N>;
}
/** Reads that work on a value of any size. An `Item` is a set element or a field name. */
export interface Collection<Item, V> {
  /** Returns the number of elements, or of top-level field names. */
  size(options?: ReadOptions): Promise<number>;
  has(item: Item, options?: ReadOptions): Promise<boolean>;
  /** Tests up to 1,000 items, which must fit in one URL. */
  hasEach(items: readonly Item[], options?: ReadOptions): Promise<boolean[]>;
  page(options?: Paging & ReadOptions): Promise<ValuePage<V>>;
  /** Yields the value of each non-empty page. The pages are not a snapshot. */
  pages(options?: Paging & ReadOptions): AsyncGenerator<V, void>;
  /** Sets or removes the TTLs of these items. Absent items are ignored. */
  expireItems: Expire<[items: readonly Item[]]>;
  watchSize(options?: WatchOptions): Watch<number>;
  watchHas(item: Item, options?: WatchOptions): Watch<boolean>;
  watchPage(options?: Paging & WatchOptions): Watch<ValuePage<V>>;
}
/** `limit` is 1 to 10,000 items, 100 by default. `after` is the previous page's `next`. */
export type Paging = { limit?: number; after?: string | undefined };
export type ValuePage<V> = { value: V; next: string | undefined };
/** With "asc" the lowest value ranks first. Default: "desc". */
export type Ordered = { order?: "asc" | "desc" };
/** A position in a leaderboard: `rank` counts from 1, and `of` is the number of ranked items. */
export type Standing = { rank: number; score: Count; of: number };
export type TopField = { field: string; type: Type; value: Count };
export interface GrowingSet<T> extends Handle<T[]>, Collection<T, T[]> {
  add: CollectionWrite<[elements: readonly T[]], T[]>;
}
export interface ElementSet<T> extends GrowingSet<T> {
  remove: CollectionWrite<[elements: readonly T[]], T[]>;
}
export interface Register<T, V = T | null> extends Handle<V, T> {
  set: Write<[value: T], V>;
}
export interface Flag extends Handle<boolean> {
  enable: Write<[], boolean>;
  disable: Write<[], boolean>;
}
/** The constraint on the fields of a map: each has a value for one type or several. */
export type FieldsOf<F> = { [Name in keyof F]: { [T in Type]?: unknown } | undefined };
/** The operations on those fields. Each must have one of its field's types. */
export type FieldChanges<F> = [string, Fields] extends [keyof F, F]
  ? Record<string, FieldChange>
  : { [Name in keyof F]?: FieldChange & { type: keyof NonNullable<F[Name]> } };
export interface FieldMap<F = Fields> extends Handle<F, never>, Collection<string, F> {
  update: CollectionWrite<[fields: FieldChanges<F>], F>;
  remove: CollectionWrite<[names: readonly (keyof F & string)[]], F>;
  fields(names: readonly (keyof F & string)[], options?: ReadOptions): Promise<F>;
  /** Returns the `count` fields with the largest numeric values, or the smallest with "asc". */
  top(count: number, options?: Ordered & ReadOptions): Promise<TopField[]>;
  /** Returns the field's position in the order of `top`, or null if it has no numeric value. */
  rank(field: string, options?: Ordered & ReadOptions): Promise<Standing | null>;
  watchTop(count: number, options?: Ordered & WatchOptions): Watch<TopField[]>;
  watchRank(field: string, options?: Ordered & WatchOptions): Watch<Standing | null>;
}
export interface Pair extends Handle<Sides, never>, Collection<"fst" | "snd", Sides> {
  fst: CollectionWrite<[operation: FieldChange], Sides>;
  snd: CollectionWrite<[operation: FieldChange], Sides>;
}

/** Limits the hits per id, such as a user or an address. The limit is soft across replicas. */
export interface Limiter {
  /** Counts a hit if it fits in the limit. A rejected hit is not counted. */
  hit(id: string, options?: HitOptions): Promise<LimitDecision>;
  /** Returns whether a hit would be allowed, without counting it. */
  peek(id: string, options?: HitOptions): Promise<LimitDecision>;
  /** Forgets the hits of this id. */
  reset(id: string, options?: CallOptions): Promise<void>;
}
export interface LimiterOptions {
  /** The number of hits allowed per window. */
  limit: number;
  windowMs: number;
  /** A fixed window, the default, starts with the first hit. A sliding one always ends now. */
  algorithm?: "fixed" | "sliding";
}
export interface HitOptions extends ReadOptions {
  /** How many hits this one counts as, from 1 (the default) to the limit. */
  cost?: number;
}
export interface LimitDecision {
  allowed: boolean;
  limit: number;
  remaining: number;
  /** When the whole limit is available again, in milliseconds since the Unix epoch. */
  resetAt: number;
  /** The time until a rejected hit would fit; 0 if the hit is allowed. */
  retryAfterMs: number;
}

/**
 * An operation that changes only TTLs: of a whole key or field, or of the listed elements or
 * fields.
 */
export type ExpireOperation = RequiredExpiry &
  (
    | { type: Type; expire: true }
    | { type: "gset" | "orset" | "rwset" | "twopset"; expire: readonly Json[] }
    | { type: "map" | "pair"; expire: readonly string[] }
  );

export interface Defined<D> {
  readonly name: string;
  /** Creates or replaces the definition. Repeating the current definition has no effect. */
  define(definition: D, options?: Omit<WriteOptions, "observed">): Promise<void>;
  delete(options?: Omit<WriteOptions, "observed">): Promise<void>;
}
/** A view handle. Reading an undefined view fails with `no_such_view`. */
export interface View<V> extends Defined<Query> {
  get(options?: ReadOptions): Promise<V>;
  /**
   * `filling` is true while the view is backfilling. Without `acceptIncomplete`, the call waits
   * until the backfill is done.
   */
  read(options?: ReadOptions): Promise<{ value: V; filling: boolean }>;
  /** Waits until the value reaches the given number or contains the given rows. */
  until(goal: NonNullable<V>, options?: CallOptions): Promise<V>;
  watch(options?: WatchOptions): Watch<V>;
}
export interface Trigger extends Defined<TriggerDefinition> {
  /** Returns the trigger's status, or fails with `no_such_trigger` if it is not defined. */
  get(options?: CallOptions): Promise<TriggerStatus>;
}

/** A JSON Pointer to a member of a row; "" is the whole row. */
export type Pointer = "" | `/${string}`;
export interface Query {
  from: { prefix: string; type?: Type } | Key | { view: string };
  steps?: readonly Step[];
}
export type Step =
  | { filter: { [pointer: string]: Tests } }
  | { map: Pointer }
  | { distinct: true }
  | (({ count: true } | { sum: Pointer } | { min: Pointer } | { max: Pointer }) & { group_by?: Pointer })
  | ({ top: number; by: Pointer } & Ordered)
  | { union: Query }
  | { intersection: Query }
  | { product: Query };
export type Tests = { [test in "eq" | "ne" | "lt" | "lte" | "gt" | "gte" | "contains"]?: Json } & { same_as?: Pointer };

export type TriggerDefinition = { when: (Key | { view: string }) & { until: Json } } & (
  | { write: readonly BatchChange[] }
  | { call: { url: string; headers?: Record<string, string>; body?: Json } }
  | { invoke: { function: string; data?: Json; endpoint?: string } }
);
export interface TriggerStatus {
  trigger: string;
  /** Stays the same when the trigger's call is retried, so the receiver can deduplicate. */
  id: string;
  state: "waiting" | "running" | "retrying" | "done";
  attempts: number;
  error?: string;
  /** The definition in the JSON format of the HTTP API. */
  definition: { [name: string]: Json };
}

export interface ImportOptions extends CallOptions {
  /** Checks the lines and that they fit in the store, but writes nothing. */
  dryRun?: boolean;
  /** Removes the elements and fields that the lines lack from each key that they name. */
  replace?: boolean;
  /** Imports only the keys that start with this text, and no views or triggers. */
  prefix?: string;
  /** Accepts lines that lack the first or last line of an export. */
  partial?: boolean;
}

/**
 * Provides read-your-writes: a replica serves this client only once it has the writes recorded
 * here. Covers the 16 most recently used writers.
 */
export interface Session {
  /** Returns the session token, which is safe to put in a cookie. Empty before the first write. */
  export(): string;
  /** Merges another client's session token into this session. */
  import(token: string): void;
  clear(): void;
}

export class DayflyError extends Error {
  constructor(code: ErrorCode, message: string, details?: { status?: number; cause?: unknown });
  code: ErrorCode;
  status: number | undefined;
  /** `refused`: the call wrote nothing. `unknown`: the write may have been applied. */
  outcome: "refused" | "unknown";
  /**
   * Pass this key to retry the write safely: within five minutes if the client generated it, or
   * within a day if you supplied it.
   */
  idempotencyKey: string | undefined;
}

/** Any error code. The union is open, because a newer server may send further codes. */
export type ErrorCode = KnownErrorCode | (string & {});
/** The closed union, for exhaustive tables and for catching misspellings with `satisfies`. */
export type KnownErrorCode = ClientErrorCode | ServerErrorCode;
export type ClientErrorCode =
  | "aborted"
  | "bad_answer"
  | "client_error"
  // A view is still backfilling, or a server of 0.3.0 is still bootstrapping.
  | "incomplete"
  | "session_lost"
  | "timeout"
  | "unreachable"
  | "value_unread";
export type ServerErrorCode =
  | "already_set"
  | "answer_too_large"
  | "bad_content_type"
  | "bad_context"
  | "bad_json"
  | "bad_key"
  | "bad_method"
  | "bad_request"
  | "bad_token"
  | "bad_value"
  | "batch_too_large"
  | "body_too_large"
  | "broken_body"
  | "broken_view"
  | "busy"
  | "confirm_forbidden"
  | "forbidden"
  | "quota_exceeded"
  | "foreign_host"
  | "foreign_origin"
  | "insufficient"
  | "key_reused"
  | "method_not_allowed"
  | "needs_upgrade"
  | "no_replica"
  | "not_grouped"
  | "no_rights"
  | "no_storage"
  | "no_such_key"
  | "no_such_path"
  | "no_such_trigger"
  | "no_such_view"
  | "no_token"
  | "not_stored"
  | "not_yet"
  | "overflow"
  | "payload_too_large"
  | "store_full"
  | "too_many_waits"
  | "unconfirmed"
  | "unknown_type"
  | "view_too_large"
  | "wrong_key"
  | "wrong_operation";

/** A number that preserves its exact JSON text, such as `1.0`. */
export class JsonNumber {
  constructor(text: string);
  readonly text: string;
}
/** Like `JSON.parse`, but integers beyond 2^53 - 1 become bigints. */
export function parse(text: string, options?: { exactNumbers?: boolean }): Json;
/**
 * Like `JSON.stringify`, but supports bigints and throws a `TypeError` for values that JSON cannot
 * represent, such as NaN or a Map.
 */
export function stringify(value: unknown): string;

/** Integers are returned as bigints only if they are beyond 2^53 - 1. */
export type Numeric = number | bigint;
/**
 * The value of a counter: a number, or a bigint beyond 2^53 - 1. Only `any` allows both arithmetic
 * and code that handles bigints. For a checked type, write `gcounter<number>`, or set
 * `TypeOptions`.
 */
export type Count = TypeOptions extends { count: infer N } ? N : any;
/**
 * Sets the type of all counters in a program, as in
 * `declare module "dayfly" { interface TypeOptions { count: number } }`.
 */
export interface TypeOptions {}
export type Json = null | boolean | string | Numeric | JsonNumber | readonly Json[] | JsonObject;
/**
 * A JSON object. Its members are `any` because an `interface` matches no other index signature. The
 * symbols exclude functions, promises, maps and sets.
 */
export type JsonObject = { [name: string]: any; [Symbol.toStringTag]?: never; [Symbol.hasInstance]?: never };
export type Fields = { [name: string]: Partial<Values> };
export type Sides = { fst?: Partial<Values>; snd?: Partial<Values> };
export interface Values {
  gcounter: Count;
  pncounter: Count;
  bcounter: Count;
  lexcounter: Count;
  gset: Json[];
  orset: Json[];
  rwset: Json[];
  twopset: Json[];
  lwwregister: Json;
  mvregister: Json[];
  maxregister: Count;
  minregister: Count;
  ivar: Json;
  ewflag: boolean;
  dwflag: boolean;
  map: Fields;
  pair: Sides;
}
export type Type = keyof Values;
export type Key = { readonly type: Type; readonly key: string };
export type ValueOf<K extends Key> = K extends { get(): Promise<infer V> } ? V : Values[K["type"]];
export type Entry<T extends Type = Type> = { [U in T]: { type: U; key: string; value: Values[U] } }[T];
export type Page<T extends Type = Type> = { values: Entry<T>[]; next?: string };
/**
 * Selects keys for a listing. `limit` is the page size, `after` is the previous page's `next`
 * cursor, and `top` selects that many keys with the largest numeric values.
 */
export type Filter<T extends Type = Type> = Ordered & {
  prefix?: string;
  type?: T;
  limit?: number;
  after?: string;
  top?: number;
};
export type RankFilter = Pick<Filter, "prefix" | "type" | "order">;
export type KeyFilter = Pick<Filter, "prefix" | "limit" | "after"> & { details?: boolean };
/** `details` adds the key's memory in `bytes`, a collection's `size`, and a small `value`. */
export type ListedKey = Key & { bytes?: number; size?: number; expires_at?: number; value?: Json };

/** An operation on a map field or on one side of a pair. */
export type FieldChange =
  | ExpireOperation
  | (Expiry &
      (
        | { type: "gcounter" | "pncounter" | "lexcounter"; increment: Numeric }
        | { type: "pncounter" | "lexcounter"; decrement: Numeric }
        | { type: "gset" | "orset" | "rwset" | "twopset"; add: readonly Json[] }
        | { type: "orset" | "rwset" | "twopset"; remove: readonly Json[] }
        | { type: "lwwregister" | "mvregister" | "ivar"; set: Json }
        | { type: "maxregister" | "minregister"; set: Numeric | JsonNumber }
        | { type: "ewflag" | "dwflag"; enable: true }
        | { type: "ewflag" | "dwflag"; disable: true }
        | { type: "map"; update: { [name: string]: FieldChange } }
        | { type: "map"; remove: readonly string[] }
      ));
/** An operation of a batch. */
export type BatchChange = { key: string } & (
  | FieldChange
  | (Expiry & { type: "bcounter" } & ({ increment: Numeric } | { decrement: Numeric } | { unlock: true }))
  | (Expiry & { type: "pair" } & ({ fst: FieldChange } | { snd: FieldChange }))
  | { type: Type; delete: true }
);

export interface Member {
  name: string;
  state: "awake" | "dormant" | "gone";
  host: string;
  region: string;
  zone: string;
  awake_until: number;
  incarnation: number;
  /**
   * Whether the responding replica has all the state that this member last announced. Absent if
   * unknown.
   */
  agrees?: boolean;
}

export interface Status {
  name: string;
  cluster: string;
  root: string;
  complete: boolean;
  keys: number;
  entries: number;
  members: number;
  store_bytes: number;
  [name: string]: Json;
}
