// A Spin component that counts its visits and limits each visitor to five a minute.

import { Dayfly } from "dayfly";

const db = new Dayfly("http://dayfly.spin.internal");
const limiter = db.limiter("visits", { limit: 5, windowMs: 60_000 });

/** @param {Request} request */
async function respond(request) {
  // Spin appends the visitor's address and port to any that the visitor has sent.
  const visitor = request.headers.get("spin-client-addr").split(",").at(-1).trim().replace(/:\d+$/, "");
  const { allowed } = await limiter.hit(visitor);
  if (!allowed) return new Response("too many visits\n", { status: 429 });
  return new Response(`visit ${await db.gcounter("visits").increment()}\n`);
}

addEventListener("fetch", (event) => event.respondWith(respond(event.request)));
