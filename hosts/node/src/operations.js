// The file operations that the runtime component requests.

import { randomUUID } from "node:crypto";
import { accessSync, appendFileSync, closeSync, constants, fdatasync, openSync } from "node:fs";
import { lstat, mkdir, open, readdir, readFile, rename, rm, rmdir, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { promisify } from "node:util";
import { isUnsupported, lockDirectory } from "./directory-lock.js";

/** @typedef {{tag: string, val?: unknown}} Outcome `outcome` in wit/runtime/runtime.wit. */

const DONE = { tag: "done" };
const PARTIAL = ".partial";
/** The start of every key. Other files in the directory are never deleted. */
const KEY_PREFIX = "dayfly+";
/** A partial file of this age was left by a crash. A newer one may belong to a running process. */
const ABANDONED_MS = 600_000;
/** A shorter wait for the directory is not logged. */
const QUIET_WAIT_MS = 2000;

const flushData = promisify(fdatasync);

/** Stores each value in a file. */
export class DirectoryStore {
  /**
   * Describes the other process, while the store waits for it to release the directory.
   * @type {string | undefined}
   */
  conflict;
  #directory;
  #isShared;
  #warn;
  /** @type {Promise<void> | undefined} */
  #prepared;
  #lock = new AbortController();
  #waiting = new AbortController();
  #hasLoggedWait = false;

  /**
   * @param {string} directory
   * @param {boolean} isShared Whether the replica has a broker, and so can share the directory.
   * @param {(message: string) => void} warn
   */
  constructor(directory, isShared, warn) {
    this.#directory = directory;
    this.#isShared = isShared;
    this.#warn = warn;
  }

  /** Makes the load fail instead of waiting for another process. */
  stopWaiting() {
    this.#waiting.abort();
  }

  close() {
    this.stopWaiting();
    this.#lock.abort();
  }

  async list() {
    await mkdir(this.#directory, { recursive: true, mode: 0o700 });
    await (this.#prepared ??= this.#prepare());
    return this.listIn("");
  }

  async listIn(/** @type {string} */ subdirectory) {
    const entries = await readdir(join(this.#directory, subdirectory), { withFileTypes: true }).catch(unlessMissing);
    const names = (entries ?? []).map((entry) => entry.name + (entry.isDirectory() ? "/" : ""));
    return { tag: "keys", val: names.filter((name) => !name.endsWith(PARTIAL)) };
  }

  get(/** @type {string} */ key) {
    const path = join(this.#directory, key);
    return readValue(path).catch(async (error) => {
      // A broken link stays listed, so reporting it as deleted would repeat the load forever.
      if (error.code === "ENOENT" && !(await lstat(path).catch(() => undefined))) return DONE;
      throw new Error(`${path} cannot be read (${error.code}): make it readable, or restore it from a backup`);
    });
  }

  async put(/** @type {string} */ key, /** @type {Uint8Array} */ value) {
    const path = join(this.#directory, key);
    try {
      await writeFile(path + PARTIAL, value, { mode: 0o600 });
      await flush(path + PARTIAL, "r+");
      await rename(path + PARTIAL, path);
    } catch (error) {
      await rm(path + PARTIAL, { force: true });
      throw error;
    }
    await this.#flushNames();
    return DONE;
  }

  async #flushNames() {
    // Windows cannot flush a directory.
    if (process.platform !== "win32") await flush(this.#directory, "r");
  }

  /** Only the flush waits for the disk. The other calls are faster than a trip to the thread pool. */
  async append(/** @type {string} */ key, /** @type {Uint8Array} */ bytes) {
    const path = join(this.#directory, key);
    const file = openSync(path, constants.O_WRONLY | constants.O_APPEND);
    try {
      appendFileSync(file, bytes);
      await flushData(file);
    } finally {
      closeSync(file);
    }
    accessSync(path);
    return DONE;
  }

  async rename(/** @type {string} */ from, /** @type {string} */ to) {
    const path = join(this.#directory, to);
    try {
      await rename(join(this.#directory, from), path);
      await flush(path, "r+");
      await this.#flushNames();
    } catch (error) {
      unlessMissing(error);
    }
    return DONE;
  }

  async delete(/** @type {string} */ key) {
    const path = join(this.#directory, key);
    await rm(path, { force: true });
    // This fails until the subdirectory is empty.
    if (key.includes("/")) await rmdir(dirname(path)).catch(() => {});
    return DONE;
  }

  /**
   * Deletes abandoned files and takes the lock. Fails if the directory stays in use or is
   * read-only.
   */
  async #prepare() {
    for (const name of await readdir(this.#directory)) {
      if (!name.startsWith(KEY_PREFIX) || !name.endsWith(PARTIAL)) continue;
      const file = await lstat(join(this.#directory, name)).catch(() => undefined);
      if (file && Date.now() - file.mtimeMs > ABANDONED_MS) await this.delete(name);
    }
    const probe = KEY_PREFIX + randomUUID() + PARTIAL;
    await writeFile(join(this.#directory, probe), "probe").finally(() => this.delete(probe));
    try {
      await lockDirectory(this.#directory, {
        isShared: this.#isShared,
        signal: this.#waiting.signal,
        released: this.#lock.signal,
        onConflict: (conflict, waitedMs) => this.#noteConflict(conflict, waitedMs),
      });
    } catch (/** @type {any} */ error) {
      if (!isUnsupported(error)) throw error;
      this.#warn(`cannot lock ${this.#directory}, so make sure that only this replica uses it: ${error.message}`);
    }
    this.conflict = undefined;
  }

  #noteConflict(/** @type {string} */ conflict, /** @type {number} */ waitedMs) {
    this.conflict = conflict;
    if (waitedMs < QUIET_WAIT_MS || this.#hasLoggedWait) return;
    this.#hasLoggedWait = true;
    this.#warn(`waiting, because ${conflict}`);
  }
}

function unlessMissing(/** @type {any} */ error) {
  if (error.code !== "ENOENT") throw error;
}

export async function readValue(/** @type {string} */ path) {
  return { tag: "value", val: await readFile(path) };
}

async function flush(/** @type {string} */ path, /** @type {string} */ flags) {
  const file = await open(path, flags);
  await file.sync().finally(() => file.close());
}
