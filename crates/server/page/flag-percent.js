// Converts between a stored on/off flag and the percentage of users for whom it is on.

/** Returns undefined if the flag has other values, or one number cannot describe its rollout. */
export function percentOf(/** @type {any} */ stored) {
  if (typeof stored === "boolean") return stored ? 100 : 0;
  const { value, rollout = [], overrides: _, ...unknown } = stored ?? {};
  if (typeof value !== "boolean" || !Array.isArray(rollout) || Object.keys(unknown).length > 0) return undefined;
  if (rollout.length === 0) return value ? 100 : 0;
  const percent = Number(rollout[0]?.percent);
  return !value && rollout.length === 1 && rollout[0]?.value === true && percent >= 0 ? percent : undefined;
}

/** Keeps the overrides. A flag without rules becomes a plain boolean, which needs no provider. */
export function withPercent(/** @type {any} */ { overrides }, /** @type {number} */ percent) {
  const rollout = percent > 0 && percent < 100 ? [{ percent, value: true }] : undefined;
  const value = percent === 100;
  return overrides || rollout ? { value, overrides, rollout } : value;
}
