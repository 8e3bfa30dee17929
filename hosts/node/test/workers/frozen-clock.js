// In workerd the clocks run freely. With FROZEN, they advance only at I/O, as on Cloudflare.

import { env } from "cloudflare:workers";

const { now: realNow } = Date;
const { setTimeout: realSetTimeout } = globalThis;
let now = 0;

export function noteIo() {
  now = Math.max(now, realNow());
}

if (env.FROZEN) {
  Date.now = performance.now = () => now;
  // A timer shows the time for which it was set, however late it fires.
  globalThis.setTimeout = (callback, ms = 0) => {
    const at = now + Math.max(0, Math.floor(ms));
    const fire = () => {
      now = Math.max(now, at);
      callback();
    };
    return realSetTimeout(fire, at - realNow());
  };
}
