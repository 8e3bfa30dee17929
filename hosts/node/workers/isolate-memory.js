// Shares an isolate's 128 MB among its replicas. Cloudflare may place several homes in one isolate,
// beside the Worker and its isolate replicas.

/**
 * @typedef {object} Tenant
 * @property {number} memoryBytes
 * @property {() => number} keepRank Those with a lower rank are released first, and none with Infinity.
 * @property {() => void} release
 */

/** The rest is for JavaScript, the bodies in transit and the application. */
const WASM_BYTES_MAX = 72e6;

/** @type {Set<WeakRef<Tenant>>} A home that has hibernated is garbage. */
const known = new Set();

export function addTenant(/** @type {Tenant} */ tenant) {
  known.add(new WeakRef(tenant));
}

export function freeBytes() {
  return tenants().reduce((free, { memoryBytes }) => free - memoryBytes, WASM_BYTES_MAX);
}

/** Releases replicas until the others fit. `grown` needs its memory, unless it is dispensable. */
export function makeRoom(/** @type {Tenant | undefined} */ grown) {
  const dispensable = tenants().filter((tenant) => tenant !== grown && tenant.keepRank() < Infinity);
  for (const tenant of dispensable.sort((one, other) => one.keepRank() - other.keepRank())) {
    if (freeBytes() < 0) tenant.release();
  }
}

function tenants() {
  for (const reference of known) if (!reference.deref()?.memoryBytes) known.delete(reference);
  return [...known].flatMap((reference) => reference.deref() ?? []);
}
