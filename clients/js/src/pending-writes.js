// Keeps a write that had to wait, for compression or for room, from undoing a later one.

/** @typedef {{done?: Promise<unknown>}} Call */

export class PendingWrites {
  /** @type {Map<string, Call>} The latest unfinished call for each name. */
  #latest = new Map();

  /**
   * Runs a call, which must skip each name that a later call has written or will write. It then
   * finishes only after that call, so that its caller never reads the value from before both.
   * @template T
   * @param {string[]} names
   * @param {(isLatest: (name: string) => boolean) => Promise<T>} write
   */
  run(names, write) {
    /** @type {Call} */
    const call = {};
    for (const name of names) this.#latest.set(name, call);
    const isLatest = (/** @type {string} */ name) => this.#latest.get(name) === call;
    const done = write(isLatest).finally(() => {
      for (const name of names.filter(isLatest)) this.#latest.delete(name);
    });
    call.done = done;
    return done.then(async (result) => {
      await Promise.allSettled(names.map((name) => this.#latest.get(name)?.done));
      return result;
    });
  }

  /** Makes all running calls skip their remaining names. */
  clear() {
    this.#latest.clear();
  }
}
