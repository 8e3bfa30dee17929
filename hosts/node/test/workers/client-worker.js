// A Worker that uses the HTTP client.

import { env } from "cloudflare:workers";
import { Dayfly } from "../../generated/client/src/index.js";
import { clientActions, runAction } from "./actions.js";

const actions = clientActions(new Dayfly(env.URL, { grouping: true }));

export default { fetch: (request) => runAction(actions, request) };
