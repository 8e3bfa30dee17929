// A minimal client of Lambda's Runtime API. AWS's own client needs a native build.

import { once } from "node:events";
import { Agent, request } from "node:http";
import { text } from "node:stream/consumers";

const agent = new Agent({ keepAlive: true });

/**
 * @param {string} path
 * @param {unknown} [body]
 */
async function call(path, body) {
  const url = `http://${process.env.AWS_LAMBDA_RUNTIME_API}/2018-06-01/runtime/invocation/${path}`;
  const sent = request(url, { agent, method: body === undefined ? "GET" : "POST" });
  const [response] = await once(sent.end(JSON.stringify(body)), "response");
  return { headers: response.headers, body: await text(response) };
}

/**
 * Passes each event to the handler, and lets Lambda freeze the process as soon as it resolves.
 * @param {(event: any, context: {getRemainingTimeInMillis(): number}) => Promise<unknown>} handler
 */
export async function serveInvocations(handler) {
  for (;;) {
    const { headers, body } = await call("next");
    const context = { getRemainingTimeInMillis: () => Number(headers["lambda-runtime-deadline-ms"]) - Date.now() };
    await call(`${headers["lambda-runtime-aws-request-id"]}/response`, await handler(JSON.parse(body), context));
  }
}
