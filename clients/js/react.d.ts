import type { DayflyError, Watch, WatchOptions } from "./index.js";

/**
 * Returns the current value of a key, a view or any other watch, and renders again when it changes.
 * The watch outlasts any outage, and pauses while the page is hidden.
 *
 * Create the client outside the component. The handle or watch may be new in each render.
 * @param options `initialValue` is shown until the first value arrives, and on the server.
 */
export function useWatch<V>(watched: Watchable<V> | Watch<V>, options: { initialValue: V }): Watched<V>;
export function useWatch<V>(watched: Watchable<V> | Watch<V>, options?: { initialValue?: V }): Watched<V | undefined>;

export interface Watchable<V> {
  watch(options?: WatchOptions): Watch<V>;
}

export interface Watched<V> {
  /** The latest value. It stays while the connection is down. */
  value: V;
  /** Why the watch is interrupted. The next value clears it. */
  error: DayflyError | undefined;
  connection: Connection;
}

export type Connection = "connecting" | "live" | "reconnecting" | "paused";
