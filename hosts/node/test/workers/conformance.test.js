import assert from "node:assert/strict";
import { test } from "node:test";
import { makeToken, TOKEN_KEYS } from "../../../../clients/js/test/servers.js";
import { command, deploy, OPEN } from "./workerd.js";

const STRICT = { FROZEN: true, DAYFLY_TOKEN_KEYS: TOKEN_KEYS };
const VARIANTS = {
  "the home": OPEN,
  "an isolate replica": { ...OPEN, REPLICA: true },
  "the home, with a frozen clock, tokens and the S3 route": { ...STRICT, DAYFLY_S3_SECRET: "s".repeat(32) },
  "an isolate replica, with a frozen clock and tokens": { ...STRICT, REPLICA: true },
};

async function checkConformance(t, vars) {
  const { edge } = await deploy(t, { vars });
  const token = vars.DAYFLY_TOKEN_KEYS ? ["--token", makeToken("--may", "all")] : [];
  const { code, stdout, output } = await command("conformance", "--url", edge.url, ...token);
  assert.equal(code, 0, output.replace(/^(passed|skipped) .*\n/gm, ""));
  const { readLog, fetch } = await edge.run("counts");
  t.diagnostic(`${/\d+ passed.*/.exec(stdout)}; ${readLog} reads of the log, ${fetch} forwarded requests`);
  assert.ok(vars.REPLICA ? readLog > 100 : readLog === 0);
}

test("conformance", { concurrency: true }, async (t) => {
  await Promise.all(Object.entries(VARIANTS).map(([name, vars]) => t.test(name, (t) => checkConformance(t, vars))));
});
