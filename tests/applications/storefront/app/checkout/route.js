import { OpenFeature } from "@openfeature/server-sdk";
import { connectShared } from "dayfly-embedded";
import { DayflyProvider } from "dayfly-embedded/openfeature";

/** Long enough for an overloaded test machine. */
const deadlineMs = 60_000;
/** @type {Promise<void> | undefined} */
let providing;

/** Returns the user's variant of the checkout. */
export async function GET(/** @type {Request} */ request) {
  const db = await connectShared();
  await (providing ??= OpenFeature.setProviderAndWait(new DayflyProvider(db, { deadlineMs })));
  const targetingKey = request.headers.get("x-user") ?? "";
  return Response.json(await OpenFeature.getClient().getStringValue("checkout", "unset", { targetingKey }));
}

/** Defines the flag. */
export async function PUT(/** @type {Request} */ request) {
  const db = await connectShared();
  return Response.json(await db.lwwregister("flags/checkout").set(await request.json()));
}

/** Places an order, or with `?peek` only returns how many the user has left. */
export async function POST(/** @type {Request} */ request) {
  const orders = (await connectShared()).limiter("orders", { limit: 4, windowMs: 3_600_000 });
  const decide = new URL(request.url).searchParams.has("peek") ? orders.peek : orders.hit;
  const { allowed, remaining } = await decide(request.headers.get("x-user") ?? "", { deadlineMs });
  return Response.json({ allowed, remaining });
}
