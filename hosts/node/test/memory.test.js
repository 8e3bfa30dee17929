import assert from "node:assert/strict";
import { test } from "node:test";
import { GuestMemory } from "../src/memory.js";

test("seeded strings are copied as TextEncoder encodes them, while the memory grows", () => {
  const memory = new WebAssembly.Memory({ initial: 1 });
  const guest = new GuestMemory();
  guest.attach(memory);
  const other = new GuestMemory();
  other.attach(new WebAssembly.Memory({ initial: 1 }));
  let seed = 1;
  const random = (/** @type {number} */ bound) => (seed = (seed * 48_271) % 2_147_483_647) % bound;
  const realloc = () => (random(50) === 0 ? memory.grow(1) << 16 : random(1000));
  const characters = ["a", "b", "\0", "\x7f", "\x80", "é", "\ufeff", "😀", "\ud800"];
  for (let round = 0; round < 10_000; round++) {
    const variety = 1 + random(characters.length);
    const text = Array.from({ length: random(100) }, () => characters[random(variety)]).join("");
    const pointer = guest.writeString(text, realloc);
    assert.deepEqual([...guest.readBytes(pointer, guest.writtenBytes)], [...new TextEncoder().encode(text)]);
    assert.equal(guest.readString(pointer, guest.writtenBytes), text.toWellFormed());
    const copy = other.writeSpan(guest.span(pointer, guest.writtenBytes), () => random(1000));
    assert.equal(other.readString(copy, other.writtenBytes), text.toWellFormed());
    assert.equal(guest.view().buffer, memory.buffer);
  }
});

test("addresses above 2 GiB are usable", () => {
  const [guest, high] = [new GuestMemory(), 2 ** 31 + 8];
  guest.attach(new WebAssembly.Memory({ initial: 2 ** 15 + 1 }));
  guest.writeString("é", () => high);
  guest.copySpan(guest.span(high, 2), high + 2);
  guest.writeBytes(guest.readBytes(high, 2), high + 4);
  assert.equal(guest.readString(high, 6), "ééé");
});
