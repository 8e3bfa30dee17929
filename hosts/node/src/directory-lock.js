// Keeps replicas from sharing a data directory unless all of them have a broker.
//
// Node has no file locks. Instead, each holder listens on a Unix socket in the directory, which the
// kernel closes when the process dies. It then connects to the sockets of the others, so of two
// replicas that start together, at least one sees the other. On Windows, the socket is a named
// pipe, and an empty file of the same name stands for it in the directory.
//
// The `dayfly` binary locks the file `lock` instead, and then connects to the sockets too.

import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { renameSync, rmSync, writeFileSync } from "node:fs";
import { readdir, readFile, rm, stat, symlink } from "node:fs/promises";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { startTimer, steadyMs } from "./real-time.js";

/** The name of a holder's socket. The runtime component ignores names that start with a dot. */
const SOCKET = /^\.dayfly-(shared|sole)-(\d+)-[0-9a-f]{8}$/;
/** Leaves room for a socket's name. A longer path than 103 bytes could be silently truncated. */
const DIRECTORY_BYTES_MAX = 68;
/** How long a new process waits for its predecessor to shut down and release the directory. */
const PREDECESSOR_WAIT_MS = 20_000;
/** Replicas that start together may both give way, so each tries again after a random pause. */
const PAUSE_MAX_MS = 150;
const IS_WINDOWS = process.platform === "win32";

/** How file systems without sockets, such as FAT and SMB, fail. */
const UNSUPPORTED = ["ENOTSUP", "EOPNOTSUPP", "ENOSYS", "EPERM", "EINVAL"];

/** Returns whether `lockDirectory` failed because the directory cannot hold a socket. */
export function isUnsupported(/** @type {any} */ error) {
  return UNSUPPORTED.includes(error.code);
}

/**
 * @typedef {object} LockOptions
 * @property {boolean} isShared Whether to admit other holders that share the lock too.
 * @property {AbortSignal} signal Ends the wait for another holder.
 * @property {AbortSignal} released Releases the lock, and withdraws an attempt that is in progress.
 * @property {(conflict: string, waitedMs: number) => void} onConflict Called after each failed attempt.
 */

/**
 * Locks a directory. Rejects if it stays in use or cannot be locked.
 * @param {string} directory
 * @param {LockOptions} options
 */
export async function lockDirectory(directory, options) {
  const began = steadyMs();
  for (;;) {
    const holder = await withShortPath(directory, (short) => announce(directory, short, options));
    if (holder === undefined) return;
    const conflict = `${directory} is in use by process ${holder}; stop it, or use a broker to run several processes`;
    if (options.signal.aborted || steadyMs() - began >= PREDECESSOR_WAIT_MS) throw new Error(conflict);
    options.onConflict(conflict, steadyMs() - began);
    await new Promise((resolve) => startTimer(() => resolve(undefined), Math.random() * PAUSE_MAX_MS));
  }
}

/**
 * Adds a socket to the directory. If a holder conflicts with it, removes the socket again, and
 * returns that holder's process id.
 * @param {string} directory
 * @param {string} short A path of the directory that is short enough for a socket.
 * @param {LockOptions} options
 */
async function announce(directory, short, { isShared, released }) {
  released.throwIfAborted();
  const name = `.dayfly-${isShared ? "shared" : "sole"}-${process.pid}-${randomId()}`;
  // A failure to accept a connection does not affect the lock.
  const server = createServer((socket) => socket.destroy()).on("error", () => {});
  const withdraw = () => {
    released.removeEventListener("abort", withdraw);
    server.close();
    try {
      rmSync(join(directory, name));
    } catch {
      // The next holder deletes the closed socket.
    }
  };
  released.addEventListener("abort", withdraw);
  try {
    await listen(server.unref(), short, name);
    const holder = (await findHolder(short, name, isShared)) ?? (await findBinary(directory));
    if (holder !== undefined) withdraw();
    return holder;
  } catch (error) {
    withdraw();
    throw error;
  }
}

function socketPath(/** @type {string} */ directory, /** @type {string} */ name) {
  return IS_WINDOWS ? `\\\\.\\pipe\\${name}` : join(directory, name);
}

/**
 * The name appears only once the socket listens, because replicas delete those that do not. It
 * appears in the same turn of the event loop, so that a release cannot come between the two steps.
 * @param {import("node:net").Server} server
 * @param {string} directory
 * @param {string} name
 */
async function listen(server, directory, name) {
  const path = socketPath(directory, IS_WINDOWS ? name : `.dayfly-new-${randomId()}`);
  // Without `exclusive`, a worker of `node:cluster` would have its primary process listen.
  await once(server.listen({ path, exclusive: true, writableAll: !IS_WINDOWS }), "listening");
  if (IS_WINDOWS) writeFileSync(join(directory, name), "");
  else renameSync(path, join(directory, name));
}

/**
 * Returns the process id of a conflicting holder, and deletes the sockets of dead holders.
 * @param {string} directory
 * @param {string} own
 * @param {boolean} isShared
 */
async function findHolder(directory, own, isShared) {
  for (const name of await readdir(directory)) {
    const [, mode, pid] = SOCKET.exec(name) ?? [];
    if (!mode || name === own) continue;
    const isAlive = await isListening(socketPath(directory, name));
    if (!isAlive) await rm(join(directory, name), { force: true }).catch(() => {});
    else if (!isShared || mode !== "shared") return pid;
  }
}

/** Returns the process id of a `dayfly` binary that holds the directory. */
async function findBinary(/** @type {string} */ directory) {
  const path = join(directory, "lock");
  try {
    // On Windows, a locked file cannot be read.
    const [, pid] = /^(?:format-2 )?(\d+)/.exec(await readFile(path, "utf8")) ?? [];
    if (!pid || IS_WINDOWS) return undefined;
    if (process.platform !== "linux") return process.kill(Number(pid), 0) && pid;
    // In a container, a new process may have the id of the one that wrote the file.
    const { ino } = await stat(path, { bigint: true });
    return new RegExp(`FLOCK .* WRITE (\\d+) \\S+:${ino} `).exec(await readFile("/proc/locks", "utf8"))?.[1];
  } catch (/** @type {any} */ error) {
    return error.code === "EBUSY" ? "dayfly.exe" : undefined;
  }
}

/** The kernel accepts the connection even if the holder is busy or frozen. */
async function isListening(/** @type {string} */ path) {
  const socket = connect(path);
  try {
    await once(socket, "connect");
    return true;
  } catch (/** @type {any} */ error) {
    return !["ECONNREFUSED", "ENOENT", "ENOTSOCK"].includes(error.code);
  } finally {
    socket.destroy();
  }
}

/**
 * Calls `action` with the directory's path, or with a temporary link to it if that is too long.
 * @template T
 * @param {string} directory
 * @param {(path: string) => Promise<T>} action
 */
async function withShortPath(directory, action) {
  if (IS_WINDOWS || Buffer.byteLength(directory) <= DIRECTORY_BYTES_MAX) return action(directory);
  const name = `dayfly-${randomId()}`;
  const link = Buffer.byteLength(join(tmpdir(), name)) <= DIRECTORY_BYTES_MAX ? join(tmpdir(), name) : `/tmp/${name}`;
  await symlink(directory, link);
  return action(link).finally(() => rm(link, { force: true }));
}

function randomId() {
  return randomBytes(4).toString("hex");
}
