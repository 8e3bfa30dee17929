// A web server that keeps its feature flags in an embedded replica.

import { createServer } from "node:http";
import { connect } from "dayfly-embedded";

const db = await connect(); // joins the cluster in DAYFLY_BROKER and DAYFLY_CLUSTER

/** @type {(request: import("node:http").IncomingMessage) => Promise<[number, unknown]>} */
async function route({ method, url = "" }) {
  const name = /^\/flags\/([\w-]{1,100})(?:\?|$)/.exec(url)?.[1];
  if (!name) return [404, { error: "use /flags/NAME" }];
  const flag = db.lwwregister(`flags/${name}`);
  if (method === "GET") return [200, (await flag.get()) ?? false]; // reads this process's memory
  if (method === "PUT") return [200, await flag.set(true)];
  if (method === "DELETE") return [200, await flag.set(false)];
  return [405, { error: "use GET, PUT or DELETE" }];
}

const server = createServer(async (request, response) => {
  const [status, body] = await route(request).catch((error) => [503, { error: error.message }]);
  response.writeHead(status, { "content-type": "application/json" }).end(`${JSON.stringify(body)}\n`);
});
server.listen(Number(process.env.PORT ?? 4000), "127.0.0.1", () => {
  console.log(`listening on http://127.0.0.1:${server.address().port}`);
});

for (const signal of ["SIGINT", "SIGTERM"]) process.once(signal, () => server.close(() => db.close()));
