// Further uses of fake clocks, which run beside the example's own tests.

import { evictDurableObject, reset } from "cloudflare:test";
import { env } from "cloudflare:workers";
import { afterEach, expect, test, vi } from "vitest";

afterEach(async () => {
  vi.useRealTimers();
  await reset();
});

async function open() {
  return (await import("dayfly-embedded/workers")).connect(env.DAYFLY);
}

test("the package is loaded while the timers are fake", async () => {
  vi.useFakeTimers();
  const counter = (await open()).gcounter("n");
  expect(await counter.increment(1, { expiresIn: 10 })).toBe(1);
  vi.advanceTimersByTime(11_000);
  expect(await counter.get()).toBe(0);
});

for (const date of ["2020-01-01", "2040-01-01"]) {
  test(`the clock is set to ${date} and back, while the home runs`, async () => {
    const db = await open();
    const counter = db.gcounter("n");
    expect(await counter.increment()).toBe(1);
    const reached = counter.until(3);
    vi.useFakeTimers({ now: new Date(date) });
    expect(await counter.increment()).toBe(2);
    vi.useRealTimers();
    expect(await Promise.all([counter.increment(), reached])).toEqual([3, 3]);
    await evictDurableObject(env.DAYFLY.getByName("main"));
    expect(await counter.get()).toBe(3);
  });

  test(`a TTL passes in ${date}`, async () => {
    vi.useFakeTimers({ now: new Date(date) });
    const register = (await open()).lwwregister("r");
    await register.set("brief", { expiresIn: 60 });
    expect(await register.get()).toBe("brief");
    vi.advanceTimersByTime(400 * 86_400_000);
    expect(await register.get()).toBe(null);
  });
}
