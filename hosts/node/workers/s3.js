// The part of the S3 API that the bucket log uses (crates/bucket-log/src/s3.rs).

import { BUCKET } from "./settings.js";

/**
 * @typedef {import("./messages.js").Reply} Reply
 * @typedef {{method: string, url: string, headers: [string, string][], body: Uint8Array}} LogRequest
 */

export class LogBucket {
  #table;
  #cluster;

  constructor(/** @type {import("./object-table.js").ObjectTable} */ table, /** @type {string} */ cluster) {
    this.#table = table;
    this.#cluster = cluster;
  }

  /** This method is synchronous, so that nothing comes between a condition and its write. */
  serve(/** @type {LogRequest} */ { method, url, headers, body }, isOwn = false) {
    const { pathname, search, searchParams } = new URL(url);
    const key = pathname.slice(`/${BUCKET}/`.length);
    const isListing = method === "GET" && key === "" && searchParams.get("list-type") === "2";
    const named = isListing ? (searchParams.get("prefix") ?? "") : key;
    // Under another prefix, a replica would silently start a second database.
    if (/^([^/]+)\/[\w.-]{0,200}$/.exec(named)?.[1] !== this.#cluster) {
      return s3Error(400, "InvalidArgument", `use the broker s3://${BUCKET} and the cluster ${this.#cluster}`);
    }
    if (isListing) return this.#list(named);
    if (search) return s3Error(400, "InvalidArgument", "a request for an object cannot have a query");
    if (method === "GET") return this.#get(key, new Map(headers), isOwn);
    if (method === "PUT") return this.#put(key, new Map(headers), body);
    if (method !== "DELETE") return s3Error(405, "MethodNotAllowed", "the methods are GET, PUT and DELETE");
    this.#table.delete(key);
    return s3Reply(204, "");
  }

  headEtag() {
    return this.#table.find(`${this.#cluster}/head`)?.etag;
  }

  #list(/** @type {string} */ prefix) {
    const keys = this.#table.keys().filter((key) => key.startsWith(prefix));
    const contents = keys.map((key) => `<Contents><Key>${escapeXml(key)}</Key></Contents>`).join("");
    return s3Reply(200, `<ListBucketResult><IsTruncated>false</IsTruncated>${contents}</ListBucketResult>`);
  }

  #get(/** @type {string} */ key, /** @type {Map<string, string>} */ headers, /** @type {boolean} */ isOwn) {
    const object = this.#table.find(key);
    if (!object) return s3Error(404, "NoSuchKey", "the object does not exist");
    if (headers.get("if-none-match")?.replace(/^W\//, "") === object.etag) return s3Reply(304, "", object.etag);
    // The next commit would break a stream of the head, and the home's replica would buffer one.
    return s3Reply(
      200,
      isOwn || key.endsWith("/head") ? this.#table.read(object) : this.#table.open(object),
      object.etag,
    );
  }

  #put(/** @type {string} */ key, /** @type {Map<string, string>} */ headers, /** @type {Uint8Array} */ body) {
    const object = this.#table.find(key);
    const isChanged = headers.has("if-match") && headers.get("if-match") !== object?.etag;
    // This saves the writer a round trip of its turn.
    if (isChanged && object && key.endsWith("/head")) return s3Reply(412, this.#table.read(object), object.etag);
    if (isChanged || (headers.has("if-none-match") && object)) {
      return s3Error(412, "PreconditionFailed", "the condition does not hold");
    }
    return s3Reply(200, "", this.#table.put(key, body));
  }
}

export function isS3Request(/** @type {Request} */ { url }) {
  return new URL(url).pathname.split("/")[1] === BUCKET;
}

export function s3Error(/** @type {number} */ status, /** @type {string} */ code, /** @type {string} */ message) {
  return s3Reply(status, `<Error><Code>${code}</Code><Message>${escapeXml(message)}</Message></Error>`);
}

/** @returns {Reply} */
function s3Reply(/** @type {number} */ status, /** @type {Reply["body"]} */ body, etag = "") {
  const own = etag ? `etag: ${etag}\ncontent-type: application/octet-stream` : "content-type: application/xml";
  return { status, headers: `${own}\ncache-control: no-store\ndate: ${new Date().toUTCString()}\n`, body };
}

function escapeXml(/** @type {string} */ text) {
  return text.replaceAll("&", "&amp;").replaceAll("<", "&lt;").replaceAll(">", "&gt;");
}
