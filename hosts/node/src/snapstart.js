// Lambda's SnapStart restores many processes from one snapshot, taken before the first invocation.
// Clones of a replica would write under one identity, and lose each other's writes.

import { randomBytes } from "node:crypto";
import { closeSync, openSync, readSync } from "node:fs";
import { DayflyError } from "../generated/client/src/base/error.js";

const usesSnapStart = () => process.env.AWS_LAMBDA_INITIALIZATION_TYPE === "snap-start";

/** Throws if the snapshot may still be taken. Lambda's runtime sets the trace id per invocation. */
export function checkSnapshotIsTaken() {
  if (!usesSnapStart() || process.env["_X_AMZN_TRACE_ID"]) return;
  throw new DayflyError(
    "closed",
    "with SnapStart, connect inside the handler: a snapshot would clone the replica, and its clones would lose writes",
  );
}

/** Returns a number that differs between clones. Node's own generator is in the snapshot. */
export function randomU64() {
  if (!usesSnapStart()) return randomBytes(8).readBigUInt64LE();
  const [bytes, file] = [Buffer.alloc(8), openSync("/dev/urandom", "r")];
  try {
    readSync(file, bytes);
  } finally {
    closeSync(file);
  }
  return bytes.readBigUInt64LE();
}
