/** A client of one cluster. It keeps nothing open but its watches, so there is nothing to close. */
export class Dayfly {
  /** The first URL is used until it fails, then the next. */
  constructor(urls: string | URL | readonly (string | URL)[], options?: Options);
  readonly session: Session;

  gcounter(key: string): GrowingCounter;
  pncounter(key: string): Counter;
  /** Never falls below zero: a decrement that is not covered fails with `insufficient`. */
  bcounter(key: string): BoundedCounter;
  lexcounter(key: string): Counter;
  gset<T = Json>(key: string): GrowingSet<T>;
  /** Of a concurrent addition and removal, the addition wins. */
  orset<T = Json>(key: string): ElementSet<T>;
  /** Of a concurrent addition and removal, the removal wins. */
  rwset<T = Json>(key: string): ElementSet<T>;
  /** A removal is final, also of an element that is absent. */
  twopset<T = Json>(key: string): ElementSet<T>;
  /** The last writer wins. */
  lwwregister<T = Json>(key: string): Register<T>;
  /** Keeps all concurrent values. */
  mvregister<T = Json>(key: string): Register<T, T[]>;
  maxregister<T extends Numeric | JsonNumber = Numeric>(key: string): Register<T>;
  minregister<T extends Numeric | JsonNumber = Numeric>(key: string): Register<T>;
  /** The first value stays. */
  ivar<T = Json>(key: string): Register<T>;
  /** Enabling wins. */
  ewflag(key: string): Flag;
  /** Disabling wins. */
  dwflag(key: string): Flag;
  map(key: string): FieldMap;
  pair(key: string): Pair;

  /** `V` is its value: an array of rows, or the number that an aggregate gives. */
  view<V extends Json = Json>(name: string): View<V>;
  views(
    filter?: Pick<Filter, "limit" | "after">,
    options?: CallOptions,
  ): AsyncGenerator<{ view: string; definition: Query; bytes: number }, void>;
  trigger(name: string): Trigger;
  triggers(filter?: Pick<Filter, "limit" | "after">, options?: CallOptions): AsyncGenerator<TriggerStatus, void>;

  /** Applies all operations or none. `changed` describes the last attempt, so it may be false after a retry. */
  batch(
    operations: readonly BatchOperation[],
    options?: WriteOptions & { changed?: boolean },
  ): Promise<{ applied: number; changed?: boolean[] }>;
  /** Reads up to 1,000 keys or handles at once. The value of an absent key is undefined. */
  read<const K extends readonly Key[]>(
    keys: K,
    options?: CallOptions,
  ): Promise<{ values: { [I in keyof K]: ValueOf<K[I]> | undefined }; observed: string | undefined }>;
  page<T extends Type = Type>(filter?: Filter<T>, options?: CallOptions): Promise<Page<T>>;
  /** The entries of all pages. */
  list<T extends Type = Type>(filter?: Filter<T>, options?: CallOptions): AsyncGenerator<Entry<T>, void>;
  keyPage(filter?: Omit<Filter, "type" | "top">, options?: CallOptions): Promise<{ keys: Key[]; next?: string }>;
  keys(filter?: Omit<Filter, "type" | "top">, options?: CallOptions): AsyncGenerator<Key, void>;
  count(filter?: Pick<Filter, "prefix" | "type">, options?: CallOptions): Promise<number>;
  /** Follows one page. */
  watch<T extends Type = Type>(filter?: Filter<T>, options?: WatchOptions): AsyncGenerator<Page<T>, void>;
  members(options?: CallOptions): Promise<Member[]>;
  watchMembers(options?: WatchOptions): AsyncGenerator<Member[], void>;
  status(options?: CallOptions): Promise<Status>;
}

export interface Options extends Omit<CallOptions, "signal"> {
  /** A callback is called before every attempt, so it should cache. */
  token?: string | (() => string | undefined | Promise<string | undefined>);
  /** `dayfly-authorization` leaves `authorization` to AWS's signature. */
  tokenHeader?: "authorization" | "dayfly-authorization";
  headers?: Record<string, string>;
  fetch?: (url: string, init: RequestInit) => Promise<Response>;
  /** For one attempt. Default: 10,000. */
  timeoutMs?: number;
  /** If false, writes have no idempotency key and are not retried in doubt. */
  idempotency?: boolean;
  /** From `session.export()`. If false, requests do not wait for earlier writes. */
  session?: string | false;
  /**
   * How long the session waits for writes that may be either delayed or lost, before one call fails
   * with `session_lost`. Default: 20,000. With `Infinity` it waits indefinitely.
   */
  lossTimeoutMs?: number;
  /** Accepts reads from a replica that is still being filled. */
  acceptIncomplete?: boolean;
  /** Reads a number as a `JsonNumber` where JavaScript would write it differently. */
  exactNumbers?: boolean;
}

export interface CallOptions {
  signal?: AbortSignal;
  /** For all attempts together; for a watch, for each reconnection. Default: 30,000. May be `Infinity`. */
  deadlineMs?: number;
  /** Called with each failure that may be retried. */
  onRetry?: (error: DayflyError) => void;
}

export interface WatchOptions extends CallOptions {
  /** A stream that is silent for so long moves to the next URL. Default: 20,000. */
  silenceMs?: number;
}

export interface WriteOptions extends CallOptions {
  /** Your own key, or false for none. Default: a random one. */
  idempotencyKey?: string | false;
  /** From a read: removes only what that read saw. An explicit undefined is refused. */
  observed?: string;
}

export interface Expiry {
  /** In seconds; null is for ever. */
  expiresIn?: number | null;
  /** In milliseconds since 1970; null is for ever. */
  expiresAt?: number | Date | null;
}

/** Gives the new value, or nothing with `minimal`, which a token without the right `read` needs. */
export interface Write<Arguments extends unknown[], V> {
  (...all: [...Arguments, options?: WriteOptions & Expiry & { minimal?: false }]): Promise<V>;
  (...all: [...Required<Arguments>, options: WriteOptions & Expiry & { minimal: true }]): Promise<undefined>;
}

export type Reading<V> = { value: V; exists: boolean; expiresAt?: number; observed?: string };

export interface Handle<V, Goal = V> extends Key {
  /** An absent key reads as 0, [], {}, false or null. */
  get(options?: CallOptions): Promise<V>;
  read(options?: CallOptions): Promise<Reading<V>>;
  /** Waits for a counter to reach the goal, a set to contain it, a register or flag to equal it. */
  until(goal: Goal, options?: CallOptions): Promise<V>;
  /** The value now and after each change, until `break` or the signal. */
  watch(options?: WatchOptions): AsyncGenerator<V, void>;
  delete(options?: WriteOptions): Promise<void>;
}

export interface GrowingCounter extends Handle<Numeric> {
  increment: Write<[amount?: Numeric], Numeric>;
}
export interface Counter extends GrowingCounter {
  decrement: Write<[amount?: Numeric], Numeric>;
}
export interface BoundedCounter extends Counter {
  /** `locked` is the part of the value that dead or stalled replicas have leased, if any. */
  read(options?: CallOptions): Promise<Reading<Numeric> & { locked?: Numeric }>;
  /** Frees that part. If its holder still lives, it may be taken twice. */
  unlock: Write<[], Numeric>;
}
export interface GrowingSet<T> extends Handle<T[]> {
  add: Write<[elements: readonly T[]], T[]>;
}
export interface ElementSet<T> extends GrowingSet<T> {
  remove: Write<[elements: readonly T[]], T[]>;
}
export interface Register<T, V = T | null> extends Handle<V, T> {
  set: Write<[value: T], V>;
}
export interface Flag extends Handle<boolean> {
  enable: Write<[], boolean>;
  disable: Write<[], boolean>;
}
export interface FieldMap extends Handle<Fields, never> {
  update: Write<[fields: Record<string, FieldOperation>], Fields>;
  remove: Write<[names: readonly string[]], Fields>;
  fields(names: readonly string[], options?: CallOptions): Promise<Fields>;
  /** The fields with the greatest numbers. */
  top(count: number, options?: CallOptions): Promise<{ field: string; type: Type; value: Numeric }[]>;
}
export interface Pair extends Handle<Sides, never> {
  fst: Write<[operation: FieldOperation], Sides>;
  snd: Write<[operation: FieldOperation], Sides>;
}

export interface Defined<D> {
  readonly name: string;
  /** Replaces the definition. The same one again changes nothing. */
  define(definition: D, options?: Omit<WriteOptions, "observed">): Promise<void>;
  delete(options?: Omit<WriteOptions, "observed">): Promise<void>;
}
/** Reading one that is not defined fails with `no_such_view`. */
export interface View<V> extends Defined<Query> {
  get(options?: CallOptions): Promise<V>;
  /** Only with `acceptIncomplete` is a view read while it is `filling`. */
  read(options?: CallOptions): Promise<{ value: V; filling: boolean }>;
  /** Waits for the value to reach a number, or to contain these rows. */
  until(goal: NonNullable<V>, options?: CallOptions): Promise<V>;
  watch(options?: WatchOptions): AsyncGenerator<V, void>;
}
export interface Trigger extends Defined<TriggerDefinition> {
  /** Fails with `no_such_trigger` if it is not defined. */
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
  | { top: number; by: Pointer }
  | { union: Query }
  | { intersection: Query }
  | { product: Query };
export type Tests = { [test in "eq" | "ne" | "lt" | "lte" | "gt" | "gte" | "contains"]?: Json } & { same_as?: Pointer };

export type TriggerDefinition = { when: (Key | { view: string }) & { until: Json } } & (
  | { write: readonly BatchOperation[] }
  | { call: { url: string; headers?: Record<string, string>; body?: Json } }
  | { invoke: { function: string; data?: Json; endpoint?: string } }
);
export interface TriggerStatus {
  trigger: string;
  /** The same in every repetition of its call. */
  id: string;
  state: "waiting" | "running" | "retrying" | "done";
  attempts: number;
  error?: string;
  /** As the HTTP API spells it. */
  definition: { [name: string]: Json };
}

/** The writes that this client's requests wait for, at the 16 most recently used writers. */
export interface Session {
  /** Fit for a cookie; empty before the first write. */
  export(): string;
  /** Joins another client's session into this one. */
  import(token: string): void;
  clear(): void;
}

export class DayflyError extends Error {
  constructor(code: string, message: string, details?: { status?: number; cause?: unknown });
  /**
   * A code of the HTTP API, or `unreachable`, `timeout`, `aborted`, `incomplete`, `bad_answer`,
   * `session_lost`, `client_error`, `value_unread`.
   */
  code: string;
  status: number | undefined;
  /** `refused`: this call wrote nothing. `unknown`: it may have. */
  outcome: "refused" | "unknown";
  /** With this key the write may be repeated within a day. */
  idempotencyKey: string | undefined;
}

/** A number that keeps its written form, such as `1.0`. */
export class JsonNumber {
  constructor(text: string);
  readonly text: string;
}
/** As `JSON.parse`, but integers beyond 2^53 - 1 become bigints. */
export function parse(text: string, options?: { exactNumbers?: boolean }): Json;
/** As `JSON.stringify`, but with bigints, and a `TypeError` for NaN, a Map and the like. */
export function stringify(value: unknown): string;

/** Read as a bigint only beyond 2^53 - 1. */
export type Numeric = number | bigint;
export type Json = null | boolean | string | Numeric | JsonNumber | readonly Json[] | { [name: string]: Json };
export type Fields = { [name: string]: Partial<Values> };
export type Sides = { fst?: Partial<Values>; snd?: Partial<Values> };
export interface Values {
  gcounter: Numeric;
  pncounter: Numeric;
  bcounter: Numeric;
  lexcounter: Numeric;
  gset: Json[];
  orset: Json[];
  rwset: Json[];
  twopset: Json[];
  lwwregister: Json;
  mvregister: Json[];
  maxregister: Numeric;
  minregister: Numeric;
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
/** `limit` is the size of a page, `after` the `next` of the page before; `top` asks for the greatest numbers. */
export type Filter<T extends Type = Type> = { prefix?: string; type?: T; limit?: number; after?: string; top?: number };

/** Of the types that can be fields of a map or sides of a pair. */
export type FieldOperation = Expiry &
  (
    | { type: "gcounter" | "pncounter" | "lexcounter"; increment: Numeric }
    | { type: "pncounter" | "lexcounter"; decrement: Numeric }
    | { type: "gset" | "orset" | "rwset" | "twopset"; add: readonly Json[] }
    | { type: "orset" | "rwset" | "twopset"; remove: readonly Json[] }
    | { type: "lwwregister" | "mvregister" | "ivar"; set: Json }
    | { type: "maxregister" | "minregister"; set: Numeric | JsonNumber }
    | { type: "ewflag" | "dwflag"; enable: true }
    | { type: "ewflag" | "dwflag"; disable: true }
    | { type: "map"; update: { [name: string]: FieldOperation } }
    | { type: "map"; remove: readonly string[] }
  );
export type Operation =
  | FieldOperation
  | (Expiry & { type: "bcounter" } & ({ increment: Numeric } | { decrement: Numeric } | { unlock: true }))
  | (Expiry & { type: "pair" } & ({ fst: FieldOperation } | { snd: FieldOperation }));
export type BatchOperation = { key: string } & (Operation | { type: Type; delete: true });

export interface Member {
  name: string;
  state: "awake" | "dormant" | "gone";
  host: string;
  region: string;
  zone: string;
  awake_until: number;
  incarnation: number;
  /** Whether the answering replica has all that this member last announced; absent if unknown. */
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
