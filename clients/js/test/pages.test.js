import assert from "node:assert/strict";
import { test } from "node:test";
import { Dayfly } from "dayfly";
import { TEST_TIMEOUT_MS, up } from "./servers.js";

test("values beyond the response limit are read whole", async (t) => {
  const db = new Dayfly((await up(t)).url, { deadlineMs: TEST_TIMEOUT_MS });
  const elements = Array.from({ length: 80 }, (_, number) => `${100 + number}${"x".repeat(60_000)}`);
  // Short enough for a URL.
  elements.unshift("0");
  const [set, map] = [db.orset("large"), db.map("large")];
  const add = (element) => ({ type: "orset", add: [element] });
  for (const element of elements) {
    await set.add([element]);
    await map.update({ A: add(element) });
  }
  const fields = JSON.parse(`{"A":{"orset":${JSON.stringify(elements)}},"__proto__":{"orset":[1]}}`);
  assert.deepEqual(await map.update({ ["__proto__"]: add(1) }, { minimal: false }), fields);
  assert.deepEqual(await map.fields(["A"]), { A: fields.A });
  assert.deepEqual(await set.until([elements[0]]), elements);
  const { values } = await db.page({ type: "orset" });
  assert.deepEqual(values, [{ key: "large", type: "orset", value: elements }]);

  const { value, observed } = await set.read();
  assert.deepEqual(value, elements);
  await set.add(["later"]);
  await set.delete({ observed });
  assert.deepEqual(await set.get(), ["later"]);
});
