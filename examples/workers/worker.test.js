import { reset } from "cloudflare:test";
import { env, exports } from "cloudflare:workers";
import { connect } from "dayfly-embedded/workers";
import { afterEach, expect, test, vi } from "vitest";

const db = connect(env.DAYFLY);
const visit = async () => (await (await exports.default.fetch("https://shop.example/")).text()).trim();

afterEach(async () => {
  vi.useRealTimers();
  await reset();
});

test("a visitor gets five pages a minute", async () => {
  vi.useFakeTimers();
  for (let page = 0; page < 5; page++) expect(await visit()).toBe("Welcome");
  expect(await visit()).toBe("Too many requests");
  vi.advanceTimersByTime(61_000);
  expect(await visit()).toBe("Welcome");
});

test("the flag starts the sale", async () => {
  await db.lwwregister("flags/sale").set(true);
  expect(await visit()).toBe("Everything is half price");
});

test("each test begins with an empty database", async () => {
  expect(await db.count()).toBe(0);
  expect(await visit()).toBe("Welcome");
});

test("a sale ends with its TTL", async () => {
  vi.useFakeTimers();
  await db.lwwregister("flags/sale").set(true, { expiresIn: 7 * 86_400 });
  vi.advanceTimersByTime(6 * 86_400_000);
  expect(await visit()).toBe("Everything is half price");
  vi.advanceTimersByTime(2 * 86_400_000);
  expect(await visit()).toBe("Welcome");
});
