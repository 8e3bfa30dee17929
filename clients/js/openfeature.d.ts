import type { OpenFeatureEventEmitter, Provider } from "@openfeature/server-sdk";
import type { Dayfly, Freshness } from "./index.js";

/**
 * A provider for OpenFeature's server SDK. It evaluates flags from its watch, or else reads them. In
 * an outage it serves their last known definitions. Its initialization fails if the server denies
 * access to the flags. The provider never closes `db`.
 */
export class DayflyProvider {
  constructor(db: Dayfly, options?: DayflyProviderOptions);
}
export interface DayflyProvider extends Provider {
  readonly events: OpenFeatureEventEmitter;
  onClose(): Promise<void>;
}

export interface DayflyProviderOptions {
  /** The start of the flags' key names. Default: "flags/". */
  prefix?: string;
  /** The deadline of an evaluation. Default: the client's if set, or else 1800. */
  deadlineMs?: number;
  /** Whether evaluations are fresh reads. Default: the client's option. */
  fresh?: Freshness;
  /**
   * Whether to watch the flags. The watch keeps the process alive until `OpenFeature.close()`.
   * Default: true, except inside AWS Lambda or an edge runtime, and for a Lambda function URL.
   */
  watch?: boolean;
}
