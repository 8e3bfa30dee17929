// The jobs to compare. Each worker implements the kinds that its interface has.

/**
 * @typedef {object} Data What a server must hold before a job. Keys are `NAME/0`, `NAME/1` and so on.
 * @property {string} name
 * @property {"registers" | "stock" | "set" | "map" | "flag"} shape
 * @property {number} count The number of keys, of a collection's items, or of a flag's overrides.
 * @property {number} [bytes] The size of a register's JSON.
 *
 * @typedef {object} Case
 * @property {string} name
 * @property {string} kind
 * @property {number} callers
 * @property {Data} [data]
 * @property {number} [count]
 * @property {number} [bytes]
 * @property {boolean} [isRefilled] Whether each call needs its data again, and is timed alone.
 * @property {boolean} [isDistant] Whether it also runs with a round trip of 1 ms.
 */

const CALLERS = 16;
const registers = (count, bytes) => ({ name: `r${count}x${bytes}`, shape: "registers", count, bytes });
const collection = (shape, count, name = shape) => ({ name: `${name}${count}`, shape, count });
const job = (name, kind, more = {}) => ({ name, kind, callers: CALLERS, ...more });
const lone = (name, kind, more = {}) => job(name, kind, { callers: 1, ...more });
const SMALL = registers(1000, 100);

/** @type {Case[]} */
export const CASES = [
  lone("get, 100 B, 1 caller", "get", { data: SMALL, isDistant: true }),
  job("get, 100 B", "get", { data: SMALL, isDistant: true }),
  // An embedded replica caches 10,000 keys.
  job("get, 100 B, 50,000 keys", "get", { data: registers(50_000, 100), isDistant: true }),
  job("get, 60 kB", "get", { data: registers(200, 60_000) }),
  lone("get of 100 keys", "getMany", { data: SMALL, count: 100, isDistant: true }),
  lone("list 1,000 keys", "list", { data: SMALL }),
  lone("set, 100 B, 1 caller", "set", { bytes: 100, isDistant: true }),
  job("set, 100 B", "set", { bytes: 100, isDistant: true }),
  job("set, 60 kB", "set", { bytes: 60_000 }),
  lone("batch of 100", "batch", { count: 100, bytes: 100 }),
  lone("increment, 1 caller", "increment", { isDistant: true }),
  job("increment", "increment", { isDistant: true }),
  job("bounded decrement", "take", { data: collection("stock", 1), isDistant: true }),
  job("add to a set of 100,000", "add", { data: collection("set", 100_000, "growing") }),
  job("rate-limit hit", "hit", { isDistant: true }),
  ...[100, 100_000].flatMap((count) => {
    const [set, map, of] = [collection("set", count), collection("map", count), count.toLocaleString("en-US")];
    return [
      job(`size of a set of ${of}`, "size", { data: set }),
      job(`update a map of ${of}`, "update", { data: map }),
      job(`update and top ten of ${of}`, "top", { data: map }),
      job(`rank among ${of}`, "rank", { data: map }),
      lone(`expire a map of ${of}`, "expire", { data: collection("map", count, "expiring") }),
      lone(`delete a map of ${of}`, "delete", { data: collection("map", count, "deleted"), isRefilled: true }),
    ];
  }),
  ...[100, 100_000].flatMap((bytes) => [
    job(`cache get, ${bytes.toLocaleString("en-US")} B`, "cacheGet", { bytes }),
    job(`cache set, ${bytes.toLocaleString("en-US")} B`, "cacheSet", { bytes }),
  ]),
  lone("flag with 3 overrides", "flag", { data: collection("flag", 3), isDistant: true }),
  lone("flag with 1,000 overrides", "flag", { data: collection("flag", 1000) }),
  lone("write until a lone watch has it", "watch", { count: 1, isDistant: true }),
  lone("write until 1 of 10 watches has it", "watch", { count: 10 }),
  lone("Express page, 1 caller", "page", { isDistant: true }),
  job("Express page", "page", { isDistant: true }),
  lone("load 20,000 keys", "load", { count: 20_000, bytes: 100 }),
];

/** Returns a record whose JSON has about this size. It compresses as typical data does. */
export function record(/** @type {number} */ bytes) {
  const item = (_, at) => ({ id: at, name: `item ${(at * 7919) % 10_007}`, price: at % 97 });
  return { items: Array.from({ length: Math.floor(bytes / 42) }, item) };
}

export const randomBelow = (/** @type {number} */ count) => Math.floor(Math.random() * count);
export const range = (/** @type {number} */ count) => Array.from({ length: count }, (_, at) => at);
export const anyKey = ({ name, count }) => `${name}/${randomBelow(count)}`;
export const anyItem = ({ count }) => `m${randomBelow(count)}`;
/** Redis would not write an element that it has. */
export const newItem = () => `n${randomBelow(1e12)}`;
/** The keys of jobs that need no data. */
export const WRITTEN = { name: "written", count: 200 };
export const HOUR_MS = 3_600_000;

/** Divides a list into parts that fit in one request. */
export function inParts(list, length) {
  return range(Math.ceil(list.length / length)).map((at) => list.slice(at * length, (at + 1) * length));
}

export function flagWith(/** @type {number} */ overrides) {
  return { value: false, overrides: Object.fromEntries(range(overrides).map((at) => [`m${at}`, true])) };
}
