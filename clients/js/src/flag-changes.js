import { WITHOUT_SESSION } from "./database.js";
import { FLAG_TYPES } from "./flag-rules.js";
import { stringify } from "./json.js";
import { sleep } from "./time.js";
import { urgent } from "./urgent.js";

/** The pause between listings while a watch fails or cannot cover all flags. */
const POLL_MS = 5000;
const PAGE_SIZE = 1000;

/** Reports changes of feature flags. Evaluations never use its data. */
export class FlagChanges {
  #db;
  #filter;
  #report;
  #stop = new AbortController();
  /**
   * The JSON text of each flag's keys, by the flag's name.
   * @type {Map<string, string>}
   */
  #known = new Map();

  /**
   * @param {import("../index.js").Dayfly} db
   * @param {string} prefix
   * @param {(names: string[]) => void} report
   */
  constructor(db, prefix, report) {
    // A loss is reported once per session, and the application must be the one to see it. A client
    // from an older package lacks this method.
    this.#db = db[WITHOUT_SESSION]?.() ?? db;
    this.#filter = { prefix, limit: PAGE_SIZE };
    this.#report = report;
  }

  /** If the database is unreachable now, all flags are reported as changed once it is back. */
  async start() {
    await this.#list().then(
      (entries) => this.#update(entries),
      () => {},
    );
    void this.#run();
  }

  stop() {
    this.#stop.abort();
  }

  async #run() {
    let hasWarned = false;
    for (const { signal } = this.#stop; !signal.aborted; await sleep(POLL_MS, signal)) {
      try {
        let isPartial = false;
        for await (const { values, next } of this.#db.watch(this.#filter, { signal })) {
          isPartial = Boolean(next);
          this.#compare(isPartial ? await this.#list() : values);
          if (isPartial) break;
        }
        // Otherwise the watch has ended because the provider or the database was closed.
        if (!isPartial) return;
      } catch (error) {
        if (error.code === "closed" || signal.aborted) return;
        if (!hasWarned) console.warn(`dayfly: cannot watch feature flags, and will poll: ${error.message}`);
        hasWarned = true;
        // Evaluations report an outage or a missing right to the application.
        await this.#list()
          .then((entries) => this.#compare(entries))
          .catch(() => {});
      }
    }
  }

  async #list() {
    const entries = [];
    for await (const entry of this.#db.list(this.#filter, urgent({ signal: this.#stop.signal }))) entries.push(entry);
    return entries;
  }

  #compare(/** @type {import("../index.js").Entry[]} */ entries) {
    const names = this.#update(entries);
    if (names.length > 0) this.#report(names);
  }

  /** Returns the names of the flags that were added, changed or deleted. */
  #update(/** @type {import("../index.js").Entry[]} */ entries) {
    const [before, after] = [this.#known, new Map()];
    for (const { key, type, value } of entries) {
      const name = key.slice(this.#filter.prefix.length);
      if (FLAG_TYPES.some((it) => it === type)) after.set(name, (after.get(name) ?? "") + stringify({ type, value }));
    }
    this.#known = after;
    return [...new Set([...before.keys(), ...after.keys()])].filter((name) => before.get(name) !== after.get(name));
  }
}
