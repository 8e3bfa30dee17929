import { env } from "cloudflare:workers";
import { connect } from "dayfly-embedded/workers";

export { DayflyHome } from "dayfly-embedded/workers";

const db = connect(env.DAYFLY, { basePath: "/db" });
const limiter = db.limiter("pages", { limit: 5, windowMs: 60_000 });

export default {
  async fetch(request) {
    // The web console and the HTTP API, which need an access token.
    if (/^\/db(\/|$)/.test(new URL(request.url).pathname)) return db.fetch(request);

    const { allowed, retryAfterMs } = await limiter.hit(request.headers.get("cf-connecting-ip") ?? "unknown");
    if (!allowed) {
      const headers = { "retry-after": String(Math.ceil(retryAfterMs / 1000)) };
      return new Response("Too many requests\n", { status: 429, headers });
    }
    const isSale = (await db.lwwregister("flags/sale").get()) === true;
    return new Response(isSale ? "Everything is half price\n" : "Welcome\n");
  },
};
