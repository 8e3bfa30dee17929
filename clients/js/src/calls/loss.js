// Decides whether writes that a session waits for are delayed or lost.
//
// A replica responds `not_yet` in both cases, so the client surveys all its URLs.
// docs/reference/clients.md has the rules, and the Python client has the same ones in `_loss.py`.

import { timing } from "../base/time.js";
import { EMPTY_TOKEN } from "./session.js";

/** Even a clear loss must be seen in two surveys this far apart, since frames may be in transit. */
const CONFIRM_MS = 1000;
const SURVEY_EVERY_MS = 500;
/** A frozen replica must not use up the deadline of the call that runs the survey. */
const SURVEY_TIMEOUT_MS = 2000;
/** Maximum number of members to probe by name. With more candidates, the loss timeout decides. */
const MEMBER_PROBES_MAX = 64;

/**
 * @typedef {import("../wire/exchanges.js").Result & {json?: any, isDown?: boolean}} Result
 * @typedef {(url: string, path: string, headers: Record<string, string>, limitMs: number,
 *   waitSeconds?: number) => Promise<Result>} Get
 * One GET request, within the deadline of the current call.
 */

/** Checks whether a replica has a session token's writes. If it does, the result has no error. */
export function probe(
  /** @type {Get} */ get,
  /** @type {string} */ url,
  /** @type {string} */ token,
  limitMs = Infinity,
  path = "/v1/openapi.json",
) {
  // Any access token may read the default path, and `if-none-match` avoids transferring the body.
  return get(url, path, { "dayfly-after": token, "if-none-match": "*" }, limitMs);
}

export class LossDetector {
  #urls;
  #session;
  #lossTimeoutMs;
  /**
   * The evidence about the session's current token. It is kept across calls.
   * `missing` has the parts of the token that no replica was seen to have, each with the replicas
   * that lack it. `since` is when a replica that is up to date first lacked them.
   * @type {{token: string, missing: Map<string, Set<string>>, since?: number, nextSurvey: number} | undefined}
   */
  #suspicion;

  /**
   * @param {string[]} urls
   * @param {import("./session.js").Session} session
   */
  constructor(urls, session, lossTimeoutMs = 20_000) {
    this.#urls = urls;
    this.#session = session;
    this.#lossTimeoutMs = lossTimeoutMs;
  }

  /** Records that a replica has all writes of the token. */
  dismiss(/** @type {string | null} */ token) {
    if (this.#suspicion?.token === token) this.#suspicion = undefined;
  }

  /**
   * Finds out why a replica responded `not_yet` to this token. With "present" the cause is not the
   * session. With "lost" writes were removed from the session, and the caller must report that.
   * @param {Get} get
   * @param {string} url
   * @param {string} token
   * @returns {Promise<"present" | "missing" | "lost" | "unknown">}
   */
  async check(get, url, token) {
    const { error } = await probe(get, url, token);
    if (!error) {
      this.dismiss(token);
      return "present";
    }
    if (error.code !== "not_yet") return "unknown";
    if (this.#lossTimeoutMs === Infinity || token !== this.#session.export()) return "missing";
    const origins = this.#session._origins();
    if (this.#suspicion?.token !== token) {
      this.#suspicion = {
        token,
        missing: new Map([...origins.keys()].map((part) => [part, new Set()])),
        nextSurvey: 0,
      };
    }
    const suspicion = this.#suspicion;
    const { missing } = suspicion;
    const began = timing.now();
    if (began < suspicion.nextSurvey) return "missing";
    suspicion.nextSurvey = began + SURVEY_EVERY_MS;

    const { witness, isBehind, isPartial } = await this.#survey(get, missing);
    if (missing.size === 0) {
      this.dismiss(token);
      return "missing";
    }
    if (!witness) {
      if (isBehind) suspicion.since = undefined;
      return "missing";
    }
    suspicion.since ??= began;
    const waitedMs = began - suspicion.since;
    if (waitedMs < this.#lossTimeoutMs) {
      if (waitedMs < CONFIRM_MS || isBehind || isPartial) return "missing";
      if (await mayBeElsewhere(get, witness, missing, origins)) return "missing";
    }
    if (this.#suspicion !== suspicion) return "missing";
    this.#suspicion = undefined;
    return this.#session._discard(missing.keys()) ? "lost" : "missing";
  }

  /**
   * Removes from `missing` what some replica has, and adds the replicas that lack the rest.
   * `witness` is a URL whose replica is up to date. `isBehind`: some replica is bootstrapping, in a
   * repair, or disconnected from the broker. `isPartial`: some replica did not respond, or does not
   * say whether it is connected.
   * @param {Get} get
   * @param {Map<string, Set<string>>} missing
   */
  async #survey(get, missing) {
    const survey = { witness: "", isBehind: false, isPartial: false };
    for (const url of this.#urls) {
      if (missing.size === 0) break;
      if (!(await isUpToDate(get, url, survey))) continue;
      let isWitness = true;
      for (const [part, lacking] of missing) {
        const { error, headers } = await probe(get, url, part, SURVEY_TIMEOUT_MS);
        if (!error) missing.delete(part);
        else if (error.code === "not_yet" && !isBootstrapping(headers))
          lacking.add(headers?.get("dayfly-replica") ?? "");
        else {
          survey.isPartial = true;
          isWitness = false;
          break;
        }
      }
      if (isWitness) survey.witness = url;
    }
    return survey;
  }
}

/**
 * Returns whether the replica shows no sign of lag, and records in the survey what it does show.
 * @param {Get} get
 * @param {string} url
 * @param {{isBehind: boolean, isPartial: boolean}} survey
 */
async function isUpToDate(get, url, survey) {
  // A replica rejects the empty session token only while a repair is in progress.
  const { error, headers, isDown } = await probe(get, url, EMPTY_TOKEN, SURVEY_TIMEOUT_MS);
  if (error || isBootstrapping(headers)) {
    survey.isBehind ||= error?.code === "not_yet" || isBootstrapping(headers);
    survey.isPartial ||= !isDown;
    return false;
  }
  // The body of a 200 is not JSON, which counts as an error.
  const ready = (await get(root(url), "/readyz", {}, SURVEY_TIMEOUT_MS)).error;
  if (!ready || ready.status === 200 || ready.code === "not_stored") return true;
  if (ready.status === 503) {
    survey.isBehind = true;
    return false;
  }
  // Lambda and Spin have no such path.
  survey.isPartial = true;
  return ready.status !== undefined;
}

/**
 * Returns whether a member that the survey did not reach may have a missing write.
 * @param {Get} get
 * @param {string} witness
 * @param {Map<string, Set<string>>} missing
 * @param {Map<string, string | undefined>} origins
 */
async function mayBeElsewhere(get, witness, missing, origins) {
  const members = (await get(witness, "/v1/members?limit=10000", {}, SURVEY_TIMEOUT_MS)).json?.members;
  const candidates = [];
  for (const [part, lacking] of missing) {
    const origin = origins.get(part);
    // The list needs the admin right. Without it, only the acknowledging replica is evidence.
    if (!Array.isArray(members) && !(origin && lacking.has(origin))) return true;
    for (const { name, state, agrees } of members ?? []) {
      const mayHaveIt = !origin || origin === name || (state === "awake" && agrees === false);
      if (mayHaveIt && state !== "gone" && !lacking.has(name)) candidates.push([name, part]);
    }
  }
  if (candidates.length > MEMBER_PROBES_MAX) return true;
  for (const [name, part] of candidates) {
    // Only `dayfly up` routes to other replicas by name.
    const url = `${root(witness)}/replicas/${encodeURIComponent(name)}`;
    const { error, headers } = await probe(get, url, part, SURVEY_TIMEOUT_MS);
    if (error?.code !== "not_yet" || isBootstrapping(headers) || headers?.get("dayfly-replica") !== name) return true;
  }
  return false;
}

/** The URL of the server, even if the client addresses one replica of `dayfly up`. */
function root(/** @type {string} */ url) {
  return url.replace(/\/replicas\/[^/]+$/, "");
}

function isBootstrapping(/** @type {import("../wire/http.js").ReplyHeaders | undefined} */ headers) {
  return headers?.get("dayfly-complete") === "false";
}
