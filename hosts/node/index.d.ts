import { Dayfly as Client, DayflyError, Options } from "./generated/client/index.js";

export * from "./generated/client/index.js";

/**
 * Starts a replica in this process. Resolves once it has connected to the broker and loaded its
 * stored data. Rejects with a `TypeError` if a setting is invalid, or if neither `broker` nor
 * `data` is set.
 */
export function connect(options?: EmbeddedOptions): Promise<Dayfly>;

/**
 * Like `connect`, but calls with equal options return the same replica, even across hot reloads and
 * bundles. Callbacks are not compared. After a failure or `close`, the next call starts a new one.
 */
export function connectShared(options?: EmbeddedOptions): Promise<Dayfly>;

/** A client whose calls go to a replica in this process. */
export class Dayfly extends Client {
  /**
   * Like `connect`, but returns at once and keeps trying to reach the broker. Calls wait for the
   * start until their deadline. Only a wrong configuration stops the replica.
   */
  constructor(options?: EmbeddedOptions);
  /** Resolves once the replica has copied the database from its peers or its bucket. */
  ready(): Promise<void>;
  /**
   * Wraps an AWS Lambda handler, so that the replica suspends once per invocation instead of after
   * each call. Outside Lambda, the result only calls the handler.
   */
  lambda<A extends unknown[], R>(handler: (...parameters: A) => R): (...parameters: A) => Promise<Awaited<R>>;
  /** Like `lambda`, for any function platform. It needs the option `scheduling`. */
  invocation<A extends unknown[], R>(
    handler: (...parameters: A) => R,
    options?: InvocationOptions<A>,
  ): (...parameters: A) => Promise<Awaited<R>>;
  /**
   * Serves the HTTP API until `close`, and returns its URL. `address` is `ADDRESS:PORT`, or a port
   * on 127.0.0.1. Port 0 picks a free one. Default: the setting `listen`. An address that is not
   * on loopback requires `tokenKeys`, `tokenJwks` or `allowAnonymous`.
   */
  listen(address?: string | number): Promise<string>;
  /**
   * The HTTP API as a request listener for node:http or Express. Mount it before body parsers. It
   * responds with 403 until `tokenKeys`, `tokenJwks` or `allowAnonymous` is set.
   */
  readonly handler: (request: object, response: object) => void;
  /**
   * Ends the watches, flushes the writes, leaves the cluster and releases all resources. Rejects
   * with `unconfirmed` if writes remain and the broker makes no progress for `timeoutMs` (10,000).
   */
  close(options?: { timeoutMs?: number }): Promise<void>;
  /** Resolves once the replica has stopped, with the reason if it failed. Never rejects. */
  readonly closed: Promise<DayflyError | undefined>;
}

export interface InvocationOptions<A extends unknown[]> {
  /**
   * Keeps the process running until the replica has suspended. It also receives the handler's
   * arguments. Without it, the response waits for the suspend.
   */
  waitUntil?: (suspended: Promise<void>, ...parameters: A) => unknown;
}

type NetworkOption = "token" | "fetchToken" | "tokenHeader" | "headers" | "fetch";

export interface EmbeddedOptions extends Omit<Options, NetworkOption>, Optional<Settings> {
  /** Supplies the missing settings and the `AWS_*` variables. Default: `process.env`. */
  env?: Record<string, string | undefined>;
  /** `invocations` if the platform may freeze the process between requests. Lambda implies it. */
  scheduling?: "continuous" | "invocations";
  /** Receives the log messages, which otherwise go to standard error. */
  log?: (level: "error" | "warn" | "info", message: string) => void;
}
type Optional<T> = { [Name in keyof T]?: T[Name] | undefined };
type List = string | readonly string[];

/** The settings of docs/reference/settings.md. Each defaults to its `DAYFLY_*` variable. */
export interface Settings {
  /**
   * The RabbitMQ URL, one for each broker node, or `s3://BUCKET/PREFIX` for a cluster that shares
   * only a bucket. Without one, the replica has no peers, and `data` is required.
   */
  broker: string | URL | readonly (string | URL)[];
  retryStart: boolean;
  caFile: string;
  cluster: string;
  name: string;
  region: string;
  zone: string;
  /** Default: `stored` with `data` and no broker log, otherwise `broker`. */
  confirm: "local" | "broker" | "stored";
  strictConfirm: boolean;
  queueType: "classic" | "quorum";
  /** The default address of `listen()`. Nothing is served without that call. */
  listen: string;
  allowOrigin: List;
  allowHost: List;
  watches: number;
  tokenKeys: List;
  /** Opens `handler`, and any address of `listen`, to everyone, unless tokens are required. */
  allowAnonymous: boolean;
  clusterKeys: List;
  triggerHosts: List;
  tokenJwks: string;
  tokenIssuer: string;
  tokenAudience: List;
  tokenRules: List;
  tokenClaim: string;
  jwksRefreshSeconds: number;
  awakeSeconds: number;
  frameKib: number;
  repairKib: number;
  burstMs: number;
  combineAbove: number;
  combineMs: number;
  storeMib: number;
  idempotencySeconds: number;
  idempotencyMib: number;
  inboxMib: number;
  retention: number;
  holdFolding: boolean;
  /** On by default with RabbitMQ. Turn it off for a broker without streams, such as Amazon MQ. */
  brokerLog: boolean;
  brokerLogMib: number;
  /**
   * The directory in which the state is saved, or `":memory:"` for none. Required without `broker`.
   * Replicas that use RabbitMQ can share a directory, or a bucket named as `s3://BUCKET/PREFIX`.
   */
  data: string;
  saveSeconds: number;
  bucketRegion: string;
  bucketEndpoint: string;
  bucketAddressing: "path" | "virtual";
  bucketAccessKeyId: string;
  bucketSecretAccessKey: string;
  bucketSessionToken: string;
  freezeOnExit: boolean;
  logLevel: "off" | "error" | "warn" | "info" | "debug" | "trace";
  logFormat: "text" | "json";
  fillMs: number;
  linger: string | number;
  /**
   * With a bucket, how old the data of a read may be. If set, reads fail while the bucket is
   * unreachable. By default the bound is 1 s, and older data is served during an outage.
   */
  maxStalenessMs: number;
}
