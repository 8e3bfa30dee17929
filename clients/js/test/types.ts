// Compiled, never run.
import * as declared from "dayfly";
import * as implemented from "../src/index.js";

/** The members of a declared type, and of the handles that it returns, without their type parameters. */
type Members<T> = {
  [Name in keyof T]: T[Name] extends (...all: any) => infer R ? (...all: any) => Returned<R> : unknown;
};
type Returned<R> =
  R extends Promise<unknown>
    ? Promise<unknown>
    : R extends AsyncIterable<unknown>
      ? AsyncIterable<unknown>
      : Members<R>;

export const everythingDeclaredExists: Omit<typeof declared, "Dayfly"> & {
  Dayfly: new (...all: ConstructorParameters<typeof declared.Dayfly>) => Members<declared.Dayfly>;
} = implemented;

const db = new declared.Dayfly(["http://a", new URL("http://b")], { token: async () => "t", fetch });
const online = db.orset<string>("online");
(await online.add(["anna"], { expiresIn: 30 })) satisfies undefined;
(await online.add(["anna"], { minimal: false })) satisfies string[];
(await db.gcounter("n").increment()) satisfies number | bigint;
(await db.gcounter("n").increment(1n, { minimal: true })) satisfies undefined;
(await db.read([online, { type: "ewflag", key: "f" }])).values satisfies readonly [string[]?, boolean?];
for await (const names of online.watch()) names satisfies string[];
for await (const { value } of db.list({ type: "dwflag" })) value satisfies boolean;
await db.map("m").update({ a: { type: "map", update: { b: { type: "gset", add: [1], expiresAt: new Date() } } } });
(await db.bcounter("stock").read()).locked satisfies number | bigint | undefined;
const sides = await db.pair("p").fst({ type: "lexcounter", decrement: 1 }, { minimal: false });
sides.fst?.lexcounter satisfies number | bigint | undefined;
await db.view("v").define({ from: { prefix: "" }, steps: [{ sum: "/value", group_by: "/type" }] });
for await (const names of db.view<string[]>("v").watch()) names satisfies string[];
await db.trigger("t").define({ when: { view: "v", until: 1 }, write: [{ type: "twopset", key: "s", remove: [1] }] });

// @ts-expect-error: a bcounter cannot be a map field
await db.map("m").update({ a: { type: "bcounter", increment: 1 } });
// @ts-expect-error: `map` takes a JSON Pointer, and "key" lacks the leading slash ("/key")
await db.view("v").define({ from: { view: "w" }, steps: [{ map: "key" }] });
// @ts-expect-error: a trigger needs an action
await db.trigger("t").define({ when: { view: "v", until: 1 } });
// @ts-expect-error: the elements are strings
await online.add([1]);
// @ts-expect-error: a gcounter only grows
await db.gcounter("n").decrement();
// @ts-expect-error: a gset only grows
await db.batch([{ type: "gset", key: "s", remove: [1] }]);
// @ts-expect-error: a register may be absent
(await db.lwwregister<string>("r").get()) satisfies string;

interface Cart {
  pears?: { pncounter: number };
  coupon?: { lwwregister: string };
}
const cart = db.map<Cart>("cart");
const updated = await cart.update({ pears: { type: "pncounter", increment: 1 } }, { minimal: false });
updated.pears?.pncounter satisfies number | undefined;
// @ts-expect-error: the field has another type.
await cart.update({ coupon: { type: "gcounter", increment: 1 } });
// @ts-expect-error: there is no such field.
await cart.remove(["plums"]);
