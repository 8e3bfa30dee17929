"use client";
// A React hook for a watched value. It is documented in react.d.ts.

import { useMemo, useSyncExternalStore } from "react";
import { checkOptions } from "./base/error.js";
import { CONNECTING, LiveValue } from "./watches/live-value.js";

/**
 * @param {any} watched
 * @param {{initialValue?: unknown}} options
 */
export function useWatch(watched, options = {}) {
  checkOptions(options, ["initialValue"]);
  // A watch sends nothing until it is iterated, so making one during a render is harmless.
  /** @type {import("./watches/watch.js").WatchOrigin | undefined} */
  const origin = (typeof watched?.watch === "function" ? watched.watch({}) : watched)?._origin?.();
  if (!origin) {
    throw new TypeError('useWatch takes a handle or a watch, such as db.gcounter("a") or db.map("b").watchTop(10)');
  }
  // A component creates a new handle in each render, which must not restart the watch.
  const live = useMemo(() => new LiveValue(origin), [origin.transport, origin.path]);
  const {
    value = options.initialValue,
    error,
    connection,
  } = useSyncExternalStore(live.subscribe, live.state, () => CONNECTING);
  return { value, error, connection };
}
