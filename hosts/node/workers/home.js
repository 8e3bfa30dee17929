import { DurableObject } from "cloudflare:workers";
import { BodyBudget, BusyError } from "./bodies.js";
import { storageError } from "./failures.js";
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
import { realNow } from "./real-time.js";
import { isS3Request, LogBucket, s3Error } from "./s3.js";
import { WorkerSettings } from "./settings.js";
import { checkBodyHash, checkSignature } from "./signature.js";
import { Turns } from "./turns.js";

/** The time from a commit to the alarm, and between alarms while a trigger is unfinished. */
const ALARM_MS = 30_000;
/** Another host writes a larger snapshot in slices. */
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
  #replica = new HomeReplica(this.#settings, (request) => this.#accessLog(request, true));
  #turns = new Turns();
  /** Whether the store had room after the latest commit of another host. */
  #hasRoom = false;
  #apiBodies = new BodyBudget(2 * CALL_BYTES_MAX);
  #s3Bodies = new BodyBudget(OBJECT_BYTES_MAX);

  /** Serves a call of a Worker's client. */
  request(/** @type {import("./messages.js").Call} */ call) {
    return this.#replica.request(call);
  }

  /** Serves an isolate replica. The home's own replica need not start for that. */
  async readLog(/** @type {string} */ url, /** @type {[string, string][]} */ headers) {
    const read = () => this.#serveLog({ method: "GET", url, headers, body: NO_BODY }, false);
    const reply = read();
    if (reply.status !== 404) return reply;
    // The database may not exist yet, and an isolate replica cannot create it.
    await this.#status();
    return read();
  }

  async fetch(/** @type {Request} */ request) {
    const isS3 = isS3Request(request);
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
    await this.ctx.storage.setAlarm(realNow() + ALARM_MS);
    await this.#replica.request(trustedCall("POST", "/v1/wake", "", '{"seconds":1}'));
  }

  async #serveApi(/** @type {Request} */ request) {
    if (!this.#settings.isPublic) return closedReply();
    // A home that has hibernated is ready once it has loaded its database.
    if (new URL(request.url).pathname === "/readyz") await this.#replica.request(LOADING_READ);
    return this.#replica.request(publicCall(request, await this.#apiBodies.read(request, CALL_BYTES_MAX)));
  }

  async #serveS3(/** @type {Request} */ request) {
    const rejection = await this.#checkS3Head(request);
    if (rejection) return rejection;
    const { method, url, headers } = request;
    const body = await this.#s3Bodies.read(request, OBJECT_BYTES_MAX);
    const reply =
      checkBodyHash(request, body) ?? (await this.#accessLog({ method, url, headers: [...headers], body }, false));
    // The replica follows each commit. The next one must not wait for it, since it may wait for its turn.
    if (method === "PUT" && reply.status === 200) this.ctx.waitUntil(this.#checkRoom());
    return reply;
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
    return this.#hasRoom ? undefined : this.#checkRoom();
  }

  /** A host with a larger store could otherwise grow the database until the home cannot load it. */
  async #checkRoom() {
    const status = await this.#status();
    this.#hasRoom = false;
    if (!status) return s3Error(503, "ServiceUnavailable", "the home's replica is not running; see the Worker's log");
    const { data, limit, caller_keys: keys, caller_keys_limit: keysLimit } = status.usage;
    this.#hasRoom = Math.max(data - limit, keys - keysLimit) <= OVERFILL_BYTES_MAX;
    if (this.#hasRoom) return undefined;
    const settings = `store-mib ${limit >> 20} and idempotency-mib ${keysLimit >> 20}`;
    return s3Error(403, "QuotaExceeded", `the home is full: delete data through it, and give every host ${settings}`);
  }

  async #accessLog(/** @type {import("./s3.js").LogRequest} */ request, /** @type {boolean} */ isOwn) {
    const { storage } = this.ctx;
    const serve = () => this.#serveLog(request, isOwn);
    if (request.method !== "PUT") return serve();
    try {
      // Any commit may make a trigger due, and its writer may die before running it.
      if (!(await storage.getAlarm())) await storage.setAlarm(realNow() + ALARM_MS);
      const etag = new Map(request.headers).get("if-match");
      if (!this.#settings.s3Secret || !etag || !request.url.endsWith("/head")) return serve();
      return await this.#turns.commit({ isOwn, isCurrent: etag === this.#bucket.headEtag() }, serve);
    } catch (error) {
      return storageError(error);
    }
  }

  #serveLog(/** @type {import("./s3.js").LogRequest} */ request, /** @type {boolean} */ isOwn) {
    try {
      return this.#bucket.serve(request, isOwn);
    } catch (error) {
      // The transaction was rolled back.
      return storageError(error);
    }
  }

  /**
   * Returns the status of the replica once that has read the log, or undefined if it cannot.
   * @returns {Promise<any>}
   */
  async #status() {
    await this.#replica.request(LOADING_READ);
    const { status, body } = await this.#replica.request(trustedCall("GET", "/v1/status"));
    return status === 200 ? new Response(body).json() : undefined;
  }
}
