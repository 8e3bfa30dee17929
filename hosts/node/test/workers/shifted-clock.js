// Adds CLOCK_SHIFT_MS to the Worker's wall clock, so that a test can choose the date.

import { env } from "cloudflare:workers";

const shiftMs = env.CLOCK_SHIFT_MS ?? 0;

if (shiftMs) {
  const { now } = Date;
  Date.now = () => now() + shiftMs;
  globalThis.Date = new Proxy(Date, {
    construct: (RealDate, args) => new RealDate(...(args.length > 0 ? args : [Date.now()])),
  });
}

/** Converts the times of new alarms, which workerd fires by the real clock. */
export function shiftAlarms(/** @type {DurableObjectStorage} */ storage) {
  if (!shiftMs) return;
  const setAlarm = storage.setAlarm.bind(storage);
  storage.setAlarm = (at) => setAlarm(Number(at) - shiftMs);
}
