"use client";
// A React hook for a watched value. It is documented in react.d.ts.

import { useMemo, useSyncExternalStore } from "react";
import { checkOptions } from "./base/error.js";
import { CONNECTING, LiveValue } from "./watches/live-value.js";

/**
 * @param {import("./watches/live-value.js").Watchable} handle
 * @param {{initialValue?: unknown}} options
 */
export function useWatch(handle, options = {}) {
  checkOptions(options, ["initialValue"]);
  if (typeof handle?._identity !== "function") {
    throw new TypeError('useWatch takes the handle of a key or a view, such as db.gcounter("visits")');
  }
  // A component creates a new handle in each render, which must not restart the watch.
  const { transport, path } = handle._identity();
  const live = useMemo(() => new LiveValue(handle), [transport, path]);
  const {
    value = options.initialValue,
    error,
    connection,
  } = useSyncExternalStore(live.subscribe, live.state, () => CONNECTING);
  return { value, error, connection };
}
