import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { test } from "node:test";
import { EventParser } from "../src/watches/events.js";
import { JsonNumber, parse, stringify } from "../src/base/json.js";
import { Session } from "../src/calls/session.js";

const PIECES = [...'a"\\[]{},: é🪰\u2028\0', "__proto__", "12345678901234567890"];
let state;
const bytes = () => (state = createHash("sha256").update(state).digest());
const below = (bound) => bytes().readUInt32LE() % bound;
const pick = (choices) => choices[below(choices.length)];
const some = (max, make) => Array.from({ length: below(max + 1) }, make);
const text = () => some(5, () => pick(PIECES)).join("");

function property(name, check) {
  test(name, () => {
    for (let seed = 0; seed < 1000; seed++) {
      state = String(seed);
      assert.doesNotThrow(check, `seed ${seed}`);
    }
  });
}

function json(number, depth = 3) {
  const inner = () => json(number, depth - 1);
  const nested = [() => some(4, inner), () => Object.fromEntries(some(4, () => [text(), inner()]))];
  return pick([text, number, () => pick([null, true, false]), ...(depth ? [...nested, ...nested] : [])])();
}

function damage(original, pieces) {
  const at = below(original.length);
  return original.slice(0, at) + pick(["", ...pieces]) + original.slice(at + below(3));
}

property("JSON without great integers is read and written as the platform does", () => {
  const value = [json(() => pick([below(99) - 50, below(1e9) / 7, 1e-9, 1e300, 2 ** 53 - 1])), "1234567890123456"];
  assert.equal(stringify(value), JSON.stringify(value));
  // A bigint keeps the whole value from the platform's serializer.
  assert.equal(stringify([value, 1n]), JSON.stringify([value, 1]));
  assert.deepEqual(parse(JSON.stringify(value, null, below(3))), value);
});

property("great integers and exact numbers come back as they were", () => {
  const great = json(() => pick([1n, -1n]) * (2n ** BigInt(pick([53, 63, 64, 200])) + BigInt(below(3))));
  assert.deepEqual(parse(stringify(great)), great);
  const exact = json(() => new JsonNumber(pick(["1.0", "-0", "1E+2", "0.1234567890123456789012"])));
  assert.deepEqual(parse(stringify(exact), { exactNumbers: true }), exact);
});

property("damaged JSON is refused, or means what it means to the platform", () => {
  const damaged = damage(stringify(json(() => below(1000) / 8)), PIECES);
  const meaning = (rewrite) => {
    try {
      return JSON.parse(rewrite(damaged));
    } catch (error) {
      return error.name;
    }
  };
  assert.deepEqual(
    meaning((it) => stringify(parse(it, { exactNumbers: true }))),
    meaning(String),
  );
});

test("values that JSON cannot represent are rejected", () => {
  const cycle = [];
  cycle.push(cycle);
  for (const value of [NaN, Infinity, [undefined], new Set([1]), { a: () => 1 }, Symbol(), cycle]) {
    assert.throws(() => stringify(value), TypeError);
  }
});

property("events are the same wherever the bytes are cut", () => {
  const events = some(4, () => ({ id: String(below(99)), data: [text(), ...some(2, text)].join("\n") }));
  const lines = events.flatMap(({ id, data }) => {
    const noise = some(2, () => pick([":", "", "retry: 1000", "database: x"]));
    return [...noise, `id:${id}`, ...data.split("\n").map((line) => `data: ${line}`), ""];
  });
  const stream = [...Buffer.from([...lines, "data: unfinished", ""].join(pick(["\n", "\r", "\r\n"])))];
  const parser = new EventParser();
  const found = [];
  while (stream.length > 0) found.push(...parser.push(Uint8Array.from(stream.splice(0, below(9)))));
  assert.deepEqual(found, events);
});

/** Ascending, at the edges of each length. */
const NUMBERS = "01 fa fbfb00 fb0001 fbffff fc00000100 fcffffffff fd0000000001000000 fdffffffffffffffff".split(" ");
const writer = () => (below(24) * 11).toString(16).padStart(2, "0").repeat(16);

property("a session has the greatest number of each of the 16 latest writers", () => {
  const session = new Session();
  let model = [];
  for (const [id, rank] of some(50, () => [writer(), below(NUMBERS.length)])) {
    session.import(`01${id}${NUMBERS[rank]}`);
    const greatest = Math.max(rank, model.find(([other]) => other === id)?.[1] ?? 0);
    model = [...model.filter(([other]) => other !== id), [id, greatest]].slice(-16);
  }
  const entries = model.map(([id, rank]) => id + NUMBERS[rank]).sort();
  session.import(session.export());
  assert.equal(session.opaque, "");
  assert.equal(session.export(), entries.length ? `01${entries.join("")}` : "");
});

property("a token of any form is carried unchanged", () => {
  const token = damage(`01${writer()}${pick(NUMBERS)}${writer()}${pick(NUMBERS)}`, ["00", "fb", "ff", "2", "-", "Z"]);
  const session = new Session();
  session.import(token);
  assert.equal(session.export(), token);
});
