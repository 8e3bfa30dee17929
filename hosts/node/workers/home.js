import { DurableObject } from "cloudflare:workers";
import { BodyBudget, BusyError } from "./bodies.js";
import { HomeReplica } from "./home-replica.js";
import {
  CALL_BYTES_MAX,
  closedReply,
  errorReply,
  LOADING_READ,
  NO_BODY,
  publicCall,
  retryableReply,
  toResponse,
  trustedCall,
} from "./messages.js";
import { ObjectTable } from "./object-table.js";
import { LogBucket, s3Error } from "./s3.js";
import { BUCKET, WorkerSettings } from "./settings.js";
import { checkBodyHash, checkSignature } from "./signature.js";

/** The time from a commit to the alarm, and between alarms while a trigger is unfinished. */
const ALARM_MS = 30_000;
/** This exceeds the snapshot of a full store. */
const OBJECT_BYTES_MAX = 14 << 20;
/** Concurrent writers can exceed `store-mib` a little, and must still be able to delete. */
const OVERFILL_BYTES_MAX = 1 << 20;

/**
 * The Durable Object that stores the bucket log and runs the replica that writes to it. Only RPC
 * methods are trusted, so a Worker can pass any request from the internet to `fetch`.
 */
export class DayflyHome extends DurableObject {
  #settings = new WorkerSettings(this.env);
  #bucket = new LogBucket(new ObjectTable(this.ctx.storage), this.#settings.cluster);
  #replica = new HomeReplica(this.#settings, (request) => this.#accessLog(request));
  #apiBodies = new BodyBudget(4 * CALL_BYTES_MAX);
  #s3Bodies = new BodyBudget(OBJECT_BYTES_MAX);

  /** Serves a call of a Worker's client. */
  request(/** @type {import("./messages.js").Call} */ call) {
    return this.#replica.request(call);
  }

  /** Serves an isolate replica. The home's own replica need not start for that. */
  async readLog(/** @type {string} */ url, /** @type {[string, string][]} */ headers) {
    const read = () => this.#bucket.serve({ method: "GET", url, headers, body: NO_BODY });
    const reply = read();
    if (reply.status !== 404) return reply;
    // The database may not exist yet, and an isolate replica cannot create it.
    await this.#status();
    return read();
  }

  async fetch(/** @type {Request} */ request) {
    const isS3 = new URL(request.url).pathname.split("/")[1] === BUCKET;
    try {
      return toResponse(await (isS3 ? this.#serveS3(request) : this.#serveApi(request)));
    } catch (/** @type {any} */ error) {
      const { message } = error;
      const isBusy = error instanceof BusyError;
      if (isS3) return toResponse(s3Error(503, isBusy ? "SlowDown" : "ServiceUnavailable", message));
      return toResponse(isBusy ? retryableReply("busy", message) : errorReply(400, "broken_body", message));
    }
  }

  /** Acts as the keeper of the triggers. */
  async alarm() {
    const triggers = (await this.#status())?.triggers;
    if (triggers && triggers.waiting + triggers.due + triggers.unchecked === 0) return;
    await this.ctx.storage.setAlarm(Date.now() + ALARM_MS);
    await this.#replica.request(trustedCall("POST", "/v1/wake", "", '{"seconds":1}'));
  }

  async #serveApi(/** @type {Request} */ request) {
    if (!this.#settings.isPublic) return closedReply();
    return this.#replica.request(publicCall(request, await this.#apiBodies.read(request, CALL_BYTES_MAX)));
  }

  async #serveS3(/** @type {Request} */ request) {
    const rejection = await this.#checkS3Head(request);
    if (rejection) return rejection;
    const { method, url, headers } = request;
    const body = await this.#s3Bodies.read(request, OBJECT_BYTES_MAX);
    return checkBodyHash(request, body) ?? this.#accessLog({ method, url, headers: [...headers], body });
  }

  async #checkS3Head(/** @type {Request} */ request) {
    const [secret, problem] = [this.#settings.s3Secret, this.#settings.problem()];
    if (!secret || problem) return s3Error(403, "AccessDenied", problem ?? "this route needs DAYFLY_S3_SECRET");
    const rejection = await checkSignature(request, secret);
    if (rejection || request.method !== "PUT") return rejection;
    const length = request.headers.get("content-length");
    if (length === null) return s3Error(411, "MissingContentLength", "an upload needs content-length");
    if (Number(length) > OBJECT_BYTES_MAX) {
      return s3Error(413, "EntityTooLarge", `an object can have at most ${OBJECT_BYTES_MAX >> 20} MiB`);
    }
    return this.#checkRoom();
  }

  /** A host with a larger store could otherwise grow the database until the home cannot load it. */
  async #checkRoom() {
    const status = await this.#status();
    if (!status) return s3Error(503, "ServiceUnavailable", "the home's replica is not running; see the Worker's log");
    const { data, limit, caller_keys: keys, caller_keys_limit: keysLimit } = status.usage;
    if (Math.max(data - limit, keys - keysLimit) <= OVERFILL_BYTES_MAX) return undefined;
    const settings = `store-mib ${limit >> 20} and idempotency-mib ${keysLimit >> 20}`;
    return s3Error(403, "QuotaExceeded", `the home is full: delete data through it, and give every host ${settings}`);
  }

  async #accessLog(/** @type {import("./s3.js").LogRequest} */ request) {
    const { storage } = this.ctx;
    try {
      // Any commit may make a trigger due, and its writer may die before running it.
      if (request.method === "PUT" && !(await storage.getAlarm())) await storage.setAlarm(Date.now() + ALARM_MS);
      return this.#bucket.serve(request);
    } catch (/** @type {any} */ error) {
      // The transaction was rolled back. After a denial, a replica rejects writes with its cause.
      return s3Error(403, "StorageError", `the Durable Object's storage failed: ${error.message}`);
    }
  }

  /** Returns the status of the replica once that has read the log, or undefined if it cannot. */
  async #status() {
    await this.#replica.request(LOADING_READ);
    const { status, body } = await this.#replica.request(trustedCall("GET", "/v1/status"));
    return status === 200 ? JSON.parse(String(body)) : undefined;
  }
}
