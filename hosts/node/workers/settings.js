// Derives a replica's settings from the variables and secrets of its Worker.

/** The name of the bucket, and so the first path segment of the S3 route. */
export const BUCKET = "dayfly-log";
/** Requests to this origin go to the home's storage, and never to the network. */
export const LOG_ORIGIN = "https://log.invalid";
/** An isolate has 128 MB for the home, the requests in progress and the application. */
const MIB_MAX = { DAYFLY_STORE_MIB: 24, DAYFLY_IDEMPOTENCY_MIB: 2 };
const DEFAULTS = { ...MIB_MAX, DAYFLY_CLUSTER: "main", DAYFLY_WATCHES: 1000 };
const FIXED = {
  DAYFLY_BROKER: `s3://${BUCKET}`,
  DAYFLY_BUCKET_ENDPOINT: LOG_ORIGIN,
  DAYFLY_BUCKET_ADDRESSING: "path",
  DAYFLY_BUCKET_ACCESS_KEY_ID: "unused",
  DAYFLY_BUCKET_SECRET_ACCESS_KEY: "unused",
  // Replicas with one name would stop each other.
  DAYFLY_NAME: "",
};
const SECRET_NAME = /^DAYFLY_\w+_(KEYS|JWKS|SECRET)$/;
const SECRET_LENGTH_MIN = 32;

export class WorkerSettings {
  #given;
  #boundSecret;

  constructor(/** @type {object} */ env) {
    this.#given = textVariables(env);
    const { DAYFLY_S3_SECRET: s3Secret, ...rest } = this.#given;
    /** The variables that the runtime reads. */
    this.variables = textVariables({ ...DEFAULTS, ...rest, ...FIXED });
    this.cluster = this.variables.DAYFLY_CLUSTER;
    /** @type {string | undefined} */
    this.s3Secret = s3Secret;
    /** If false, the API is closed, and a request need not start a replica to find that out. */
    this.isPublic = rest.DAYFLY_ALLOW_ANONYMOUS === "true" || Boolean(rest.DAYFLY_TOKEN_KEYS || rest.DAYFLY_TOKEN_JWKS);
    this.#boundSecret = Object.entries(env).find(([name, value]) => SECRET_NAME.test(name) && isBinding(value))?.[0];
  }

  /** Returns the error of a setting that is specific to Workers. The runtime checks the others. */
  problem() {
    if (this.#boundSecret) return `${this.#boundSecret} must be a secret or a variable of the Worker, not a binding`;
    const given = this.#given;
    const fixed = Object.keys(FIXED).find((name) => name in given);
    if (fixed) return `${fixed} cannot be set, because the Durable Object stores the database`;
    for (const [name, max] of Object.entries(MIB_MAX)) {
      if (Number(given[name]) > max) return `${name} must be at most ${max}, because an isolate has only 128 MB`;
    }
    if (![undefined, "true", "false"].includes(given.DAYFLY_ALLOW_ANONYMOUS)) {
      return "DAYFLY_ALLOW_ANONYMOUS must be true or false";
    }
    if (this.s3Secret && this.s3Secret.length < SECRET_LENGTH_MIN) {
      return `DAYFLY_S3_SECRET must have at least ${SECRET_LENGTH_MIN} characters`;
    }
    return undefined;
  }
}

/** Wrangler passes a variable as any JSON value, beside the bindings. */
function textVariables(/** @type {object} */ env) {
  /** @type {Record<string, string>} */
  const variables = {};
  for (const [name, value] of Object.entries(env)) {
    if (!/^(DAYFLY|AWS)_/.test(name) || isBinding(value)) continue;
    const text = isJsonObject(value) ? JSON.stringify(value) : String(value ?? "").trim();
    if (text) variables[name] = text;
  }
  return variables;
}

function isBinding(/** @type {unknown} */ value) {
  return Object(value) === value && !isJsonObject(value) && !Array.isArray(value);
}

function isJsonObject(/** @type {unknown} */ value) {
  return Boolean(value) && Object.getPrototypeOf(value) === Object.prototype;
}
