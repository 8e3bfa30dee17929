// An S3 bucket in memory, and the servers and functions of a cluster that uses it. As with Object
// Lock, an upload needs a checksum.

import { execFile } from "node:child_process";
import { createHash } from "node:crypto";
import { createServer } from "node:http";
import { buffer } from "node:stream/consumers";
import { connect } from "dayfly-embedded";
import { setting } from "../../../clients/js/test/servers.js";
import { listen } from "./http-servers.js";

const failure = (status, code) => ({ status, body: `<Error><Code>${code}</Code></Error>` });
export const DENIED = failure(403, "AccessDenied");
export const LOST_RACE = failure(412, "PreconditionFailed");
export const SLOW_DOWN = failure(503, "SlowDown");

export class MemoryBucket {
  /** The objects, by their name within the cluster's prefix. */
  objects = new Map();
  /** All requests, as `{ method, name, user, headers }`, and the `bytes` of each response. */
  requests = [];
  /** Runs before each request. It may wait, change the headers, and return the response. */
  intercept = async (_request) => undefined;
  /** How long after a write a key rejects the next one. */
  writeIntervalMs = 0;
  /** What the store puts in front of an ETag in a response. */
  etagPrefix = "";
  /** The size of a page of a listing. */
  keysPerPage = 1000;
  #address;
  #cluster;
  #databases = [];

  static async start(t, cluster = "main") {
    const bucket = new MemoryBucket();
    bucket.#cluster = cluster;
    t.after(() => bucket.#close());
    bucket.#address = await listen(t, createServer(bucket.#serve.bind(bucket)));
    return bucket;
  }

  /** Returns the options of a replica. `user` is its access key ID. */
  settings(user) {
    return {
      broker: "s3://bucket/app",
      cluster: this.#cluster,
      bucketEndpoint: `http://${this.#address}`,
      bucketAccessKeyId: user,
      bucketSecretAccessKey: "made-up",
    };
  }

  /** Connects a replica. */
  async server(user, options = {}) {
    const db = await connect({ env: {}, ...this.settings(user), log() {}, ...options });
    this.#databases.push(db);
    return db;
  }

  /** Runs `dayfly doctor`, and returns its exit `code` and its output. */
  doctor(...args) {
    const store = ["--bucket-endpoint", `http://${this.#address}`, "--bucket-access-key-id", "doctor"];
    const command = ["doctor", "--broker", "s3://bucket/app", "--cluster", this.#cluster, ...store, ...args];
    const env = { ...process.env, DAYFLY_BUCKET_SECRET_ACCESS_KEY: "made-up" };
    return new Promise((resolve) => {
      execFile(setting("DAYFLY"), command, { env }, (error, output) => resolve({ code: error?.code ?? 0, output }));
    });
  }

  /** Starts a Lambda environment, and returns a function that runs one invocation in it. */
  async function(user, options = {}) {
    const db = await this.server(user, { ...options, env: { AWS_LAMBDA_RUNTIME_API: "unused" } });
    return (timeoutMs, handler) => {
      const deadline = Date.now() + timeoutMs;
      return db.lambda(() => handler(db))({}, { getRemainingTimeInMillis: () => deadline - Date.now() });
    };
  }

  async #close() {
    this.intercept = async () => undefined;
    this.writeIntervalMs = 0;
    await Promise.allSettled(this.#databases.map((db) => db.close()));
  }

  async #serve(request, response) {
    const body = await buffer(request).catch(() => undefined);
    if (!body) return;
    const url = new URL(request.url, "http://store");
    const name = decodeURIComponent(url.pathname)
      .replace(/^\/bucket\/?/, "")
      .replace(`app/${this.#cluster}/`, "");
    const { method, headers } = request;
    const summary = { method, name, headers, user: /Credential=(\w+)/.exec(headers.authorization)[1] };
    this.requests.push(summary);
    const reply = (await this.intercept(summary)) ?? (name ? this.#apply(summary, body) : this.#list(url.searchParams));
    summary.bytes = reply.status === 200 ? (reply.body?.length ?? 0) : 0;
    if (reply.etag) response.setHeader("etag", this.etagPrefix + reply.etag);
    response.statusCode = reply.status;
    response.setHeaders(new Headers(reply.headers)).end(reply.body);
  }

  #list(query) {
    const names = [...this.objects.keys()].filter((name) => name > (query.get("continuation-token") ?? "")).sort();
    const page = names.slice(0, this.keysPerPage);
    const entries = page.map((name) => {
      const { body, writtenAt = 0 } = this.objects.get(name);
      const time = `<LastModified>${new Date(writtenAt).toISOString()}</LastModified>`;
      return `<Contents><Key>app/${this.#cluster}/${name}</Key>${time}<Size>${body.length}</Size></Contents>`;
    });
    const next = `<IsTruncated>true</IsTruncated><NextContinuationToken>${page.at(-1)}</NextContinuationToken>`;
    const end = page.length < names.length ? next : "";
    return { status: 200, body: `<ListBucketResult>${entries.join("")}${end}</ListBucketResult>` };
  }

  #apply({ method, name, headers }, body) {
    if (method === "DELETE") {
      this.objects.delete(name);
      return { status: 204 };
    }
    const old = this.objects.get(name);
    if (!old && (method === "GET" || headers["if-match"])) return failure(404, "NoSuchKey");
    if (method === "GET") return { ...old, status: headers["if-none-match"] === old.etag ? 304 : 200 };
    if (headers["content-md5"] !== createHash("md5").update(body).digest("base64")) return failure(400, "BadDigest");
    if (old && Date.now() < old.writtenAt + this.writeIntervalMs) return failure(429, "TooManyRequests");
    if (old && (headers["if-none-match"] || (headers["if-match"] ?? old.etag) !== old.etag)) {
      return LOST_RACE;
    }
    const etag = `"${createHash("md5").update(body).digest("hex")}"`;
    this.objects.set(name, { body, etag, writtenAt: Date.now() });
    return { status: 200, etag };
  }
}
