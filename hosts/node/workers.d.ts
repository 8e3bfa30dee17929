import { DurableObject } from "cloudflare:workers";
import { Dayfly as Client, Options } from "./generated/client/index.js";

export type * from "./generated/client/index.js";
export { DayflyError, JsonNumber, parse, stringify } from "./generated/client/index.js";

/**
 * The Durable Object that stores a database. Export it from your Worker, and list it in
 * `new_sqlite_classes`. Its settings are the Worker's `DAYFLY_*` variables and secrets.
 */
export class DayflyHome extends DurableObject {
  /** Serves the HTTP API and the S3 route, which need an access token and a signature. */
  fetch(request: Request): Promise<Response>;
}

/** Returns a client that needs no access token. This does no I/O, so it works at module level. */
export function connect(binding: DurableObjectNamespace<any>, options?: WorkerOptions): Dayfly;

export interface Dayfly extends Client {
  /** Serves a request from the internet: the web console, or what `DayflyHome.fetch` serves. */
  fetch(request: Request): Promise<Response>;
}

export interface WorkerOptions extends Omit<Options, "fetch" | "token" | "tokenHeader" | "grouping"> {
  /** The name of the Durable Object. Each name is a separate database. Default: `main`. */
  name?: string;
  /** Where Cloudflare should create the object. Default: near its first request. */
  locationHint?: DurableObjectLocationHint;
  /** Serves reads from a replica in this isolate, within the staleness bound. Default: false. */
  replica?: boolean;
  /** The path under which `fetch` serves the API, such as `/db`. Default: none. */
  basePath?: string;
}
