import { env } from "cloudflare:workers";
import { connect } from "dayfly-embedded/workers";

export { DayflyHome } from "dayfly-embedded/workers";

const db = connect(env.DAYFLY);
const limiter = db.limiter("pages", { limit: 5, windowMs: 60_000 });

export default {
  async fetch(request) {
    // The HTTP API needs an access token, and the S3 route needs a signature.
    if (/^\/(v1|dayfly-log)\//.test(new URL(request.url).pathname)) return db.fetch(request);

    const { allowed, retryAfterMs } = await limiter.hit(request.headers.get("cf-connecting-ip") ?? "unknown");
    if (!allowed) {
      const headers = { "retry-after": String(Math.ceil(retryAfterMs / 1000)) };
      return new Response("Too many requests\n", { status: 429, headers });
    }
    const isSale = (await db.lwwregister("flags/sale").get()) === true;
    return new Response(isSale ? "Everything is half price\n" : "Welcome\n");
  },
};
