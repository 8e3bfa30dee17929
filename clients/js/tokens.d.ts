import type { Type } from "./index.js";

/** Returns a new secret key for the setting `token-keys`. It both signs and verifies tokens. */
export function makeKey(): string;

/**
 * Returns an access token. Call this only on a server, because the key must stay secret.
 * @param keys The setting `token-keys`, whose first key signs.
 */
export function makeToken(keys: string, grants: Grant | readonly Grant[], options?: TokenOptions): Promise<string>;

export type Right = "read" | "write" | "delete" | "watch" | "admin";

export interface Grant {
  may: readonly Right[] | "all";
  /** Restricts the rights to the names that start with this text. Default: all names. */
  prefix?: string;
  /** Restricts the rights to exactly this name, instead of a prefix. */
  key?: string;
  /** Default: all types. */
  types?: readonly (Type | "view")[];
  /**
   * The bytes of memory up to which writes may fill the granted keys. Default: 1 MiB for a prefix or
   * key in a token that has a `subject` and no `admin` right, and otherwise no limit.
   */
  quota?: number;
}

export interface TokenOptions {
  /** The token's lifetime in seconds, at most one year. Default: 3,600. */
  expiresIn?: number;
  /** The user that the token identifies. Idempotency keys are scoped to it. */
  subject?: string;
  /** The only origins whose pages may use the token. Default: all that the server allows. */
  origins?: readonly string[];
  /** The names of the only clusters that accept the token. Default: all that have the key. */
  audience?: readonly string[];
}
