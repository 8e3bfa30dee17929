import type { Dayfly, Freshness } from "./index.js";

/**
 * Login sessions for any framework, such as Hono, Next.js or a Worker. The application keeps the id
 * in a cookie. Any text may be passed as an id, and one that `create` did not return has no session.
 */
export class Sessions<Data extends object = Record<string, unknown>> {
  constructor(db: Dayfly, options?: SessionOptions);
  /** Starts a session, and returns its random id. By default, this fails while the broker is away. */
  create(data: Data): Promise<string>;
  /**
   * Returns the data, or null if there is no such session. Throws if the replica is cut off from the
   * others and cannot tell; fail that request, and leave its cookie alone.
   */
  get(id: string | null | undefined): Promise<Data | null>;
  /** Replaces the data, and renews the session. A session that has ended stays ended. */
  set(id: string, data: Data): Promise<void>;
  /**
   * Renews the session, so that it lasts for another `ttlMs`. It waits for the renewal, and reports
   * its failure, only in a function that may be frozen after its response.
   */
  touch(id: string | null | undefined): Promise<void>;
  /** Ends the session. No concurrent or later call restores it. */
  destroy(id: string | null | undefined): Promise<void>;
}

export interface SessionOptions {
  /** The start of the sessions' key names. Default: "session/". */
  prefix?: string;
  /** How long an idle session lasts. Default: one day. */
  ttlMs?: number;
  /** The deadline of each request to the database. Default: the client's if set, or else 1800. */
  deadlineMs?: number;
  /**
   * Which writes succeed while the broker is away. With "fail", the default, none does. With
   * "existing", changes and logouts do, and with "accept" also logins.
   */
  outage?: "existing" | "accept" | "fail";
  /**
   * Whether loading a session must see the changes made at other servers. Default: true, or
   * "best-effort" if `outage` lets writes succeed.
   */
  fresh?: Freshness;
}
