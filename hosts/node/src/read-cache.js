// Caches the values of keys. The replica reports which entries are out of date.

/**
 * @typedef {import("./host.js").Host} Host
 * @typedef {object} Entry
 * @property {string} path
 * @property {bigint} id The id under which the replica tracks the read.
 * @property {number} size The length of the path and of the response's body.
 * @property {string} [text] The body, if the value is an object. Each caller gets its own copy.
 * @property {{value: unknown}} [json] Otherwise the parsed body, unless the key does not exist.
 */

export const ENTRIES_MAX = 10_000;
export const SIZE_MAX = 4 << 20;
/** A full cache admits one miss in this many, so that a scan does not empty it. */
export const ADMIT_EVERY = 16;

export class ReadCache {
  #host;
  #read;
  /** The oldest comes first. @type {Map<string, Entry>} */
  #byPath = new Map();
  /** @type {Map<bigint, Entry>} */
  #byId = new Map();
  #size = 0;
  #misses = 0;
  /** The host's version and the time at the last check for outdated entries. */
  #version = -1;
  #checkedAt = 0;
  /**
   * A session token whose writes the replica is known to have.
   * @type {string | undefined}
   */
  #sessionToken;

  /**
   * @param {Host} host
   * @param {(path: string, sessionToken: string) => import("./host.js").Response | undefined} read
   */
  constructor(host, read) {
    this.#host = host;
    this.#read = read;
    host.on("restarted", () => [...this.#byId.values()].forEach((entry) => this.#remove(entry)));
  }

  /**
   * Returns a key's value, or undefined if the read would have to wait or fails.
   * @param {string} path
   * @param {string} sessionToken
   * @param {{parse: (text: string) => any}} parser
   * @param {number} now The result of `Date.now()`.
   * @returns {{json?: {value: unknown}} | undefined}
   */
  get(path, sessionToken, parser, now) {
    if (!this.#removeOutdated(now)) return undefined;
    const entry = this.#byPath.get(path);
    if (!entry || sessionToken !== this.#sessionToken) return this.#load(path, sessionToken, parser, !entry);
    return entry.text === undefined ? entry : { json: parser.parse(entry.text) };
  }

  /** Returns whether the remaining entries may be served. */
  #removeOutdated(/** @type {number} */ now) {
    const host = this.#host;
    if (host.version === this.#version && now === this.#checkedAt) return true;
    const outdated = host.outdatedReads();
    if (!outdated) {
      // The replica may have dropped its state, and with it the session's writes.
      this.#sessionToken = undefined;
      return false;
    }
    for (const id of outdated) this.#remove(this.#byId.get(id));
    this.#version = host.version;
    this.#checkedAt = now;
    return true;
  }

  /**
   * @param {string} path
   * @param {string} sessionToken
   * @param {{parse: (text: string) => any}} parser
   * @param {boolean} isMiss
   */
  #load(path, sessionToken, parser, isMiss) {
    // Tracking starts first, so that no change can fall between the two calls.
    const id = isMiss && this.#admits() ? this.#host.trackRead(path) : undefined;
    const { status, body = "" } = this.#read(path, sessionToken) ?? {};
    const isServed = status === 200 || (status === 404 && JSON.parse(body).error.code === "no_such_key");
    const size = path.length + body.length;
    const json = status === 200 ? parser.parse(body) : undefined;
    if (isServed) this.#sessionToken = sessionToken;
    if (id !== undefined && isServed && size <= SIZE_MAX / ADMIT_EVERY) {
      const isObject = typeof json?.value === "object" && json.value !== null;
      this.#add({ path, id, size, text: isObject ? body : undefined, json: isObject ? undefined : json });
    } else if (id !== undefined) this.#host.untrackRead(id);
    return isServed ? { json } : undefined;
  }

  #admits() {
    const isFull = this.#byId.size >= ENTRIES_MAX || this.#size > SIZE_MAX - SIZE_MAX / ADMIT_EVERY;
    return !isFull || ++this.#misses % ADMIT_EVERY === 0;
  }

  #add(/** @type {Entry} */ entry) {
    this.#byPath.set(entry.path, entry);
    this.#byId.set(entry.id, entry);
    this.#size += entry.size;
    while (this.#byId.size > ENTRIES_MAX || this.#size > SIZE_MAX) {
      const [oldest] = this.#byPath.values();
      this.#host.untrackRead(oldest.id);
      this.#remove(oldest);
    }
  }

  #remove(/** @type {Entry | undefined} */ entry) {
    if (!entry) return;
    this.#byPath.delete(entry.path);
    this.#byId.delete(entry.id);
    this.#size -= entry.size;
  }
}
