// The file operations that the runtime component requests.

import { randomUUID } from "node:crypto";
import { lstat, mkdir, open, readdir, readFile, rename, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { isUnsupported, lockDirectory } from "./directory-lock.js";

/** @typedef {{tag: string, val?: unknown}} Outcome `outcome` in wit/runtime/runtime.wit. */

const DONE = { tag: "done" };
const PARTIAL = ".partial";
/** The start of every key. Other files in the directory are never deleted. */
const KEY_PREFIX = "dayfly+";
/** A partial file of this age was left by a crash. A newer one may belong to a running process. */
const ABANDONED_MS = 600_000;

/** Stores each value in a file. */
export class DirectoryStore {
  #directory;
  #isShared;
  #warn;
  /** @type {Promise<void> | undefined} */
  #prepared;
  #unlock = () => {};
  #isClosed = false;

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

  close() {
    this.#isClosed = true;
    this.#unlock();
  }

  async list() {
    await mkdir(this.#directory, { recursive: true, mode: 0o700 });
    await (this.#prepared ??= this.#prepare());
    return { tag: "keys", val: (await readdir(this.#directory)).filter((name) => !name.endsWith(PARTIAL)) };
  }

  get(/** @type {string} */ key) {
    const path = join(this.#directory, key);
    return readValue(path).catch(async (error) => {
      // A broken link stays listed, so reporting it as deleted would repeat the load forever.
      if (error.code !== "ENOENT" || (await lstat(path).catch(() => undefined))) throw error;
      return DONE;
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
    // Windows cannot flush a directory.
    if (process.platform !== "win32") await flush(this.#directory, "r");
    return DONE;
  }

  async delete(/** @type {string} */ key) {
    await rm(join(this.#directory, key), { force: true });
    return DONE;
  }

  /** Deletes abandoned files and takes the lock. Fails if the directory is in use or read-only. */
  async #prepare() {
    for (const name of await readdir(this.#directory)) {
      if (!name.startsWith(KEY_PREFIX) || !name.endsWith(PARTIAL)) continue;
      const file = await lstat(join(this.#directory, name)).catch(() => undefined);
      if (file && Date.now() - file.mtimeMs > ABANDONED_MS) await this.delete(name);
    }
    const probe = KEY_PREFIX + randomUUID() + PARTIAL;
    await writeFile(join(this.#directory, probe), "probe").finally(() => this.delete(probe));
    try {
      this.#unlock = await lockDirectory(this.#directory, this.#isShared);
    } catch (/** @type {any} */ error) {
      if (!isUnsupported(error)) throw error;
      this.#warn(`cannot lock ${this.#directory}, so make sure that only this replica uses it: ${error.message}`);
    }
    if (this.#isClosed) this.#unlock();
  }
}

export async function readValue(/** @type {string} */ path) {
  return { tag: "value", val: await readFile(path) };
}

async function flush(/** @type {string} */ path, /** @type {string} */ flags) {
  const file = await open(path, flags);
  await file.sync().finally(() => file.close());
}
