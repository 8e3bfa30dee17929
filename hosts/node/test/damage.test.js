// Damaged files in a data directory.

import assert from "node:assert/strict";
import { existsSync, readdirSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { connect } from "dayfly-embedded";
import { newCluster, open, scratchDirectory } from "./databases.js";

const PRICE = "costs 100";
const QUIET = { env: {}, logLevel: "off" };

const files = (/** @type {string} */ data) =>
  readdirSync(data)
    .filter((name) => name.startsWith("dayfly+"))
    .map((name) => `${data}/${name}`);

/** Stores the price, and returns a file that holds it. */
async function storePrice(t, options) {
  const db = await open(t, options);
  await db.lwwregister("price").set(PRICE);
  await db.close();
  return files(options.data).find((path) => readFileSync(path).includes(PRICE));
}

/** Turns the price into "costs 900". */
function flipBit(/** @type {string} */ path) {
  const bytes = readFileSync(path);
  bytes[bytes.indexOf(PRICE) + 6] ^= 8;
  writeFileSync(path, bytes);
}

const readPrice = (db) => db.ready().then(() => db.lwwregister("price").get());
const names = (/** @type {string} */ path) => (error) => error.message.includes(path) && /backup/.test(error.message);

test("a damaged file without another source fails the start, and is kept", async (t) => {
  const data = scratchDirectory();
  const path = await storePrice(t, { data });
  const intact = readFileSync(path);
  for (const damage of [flipBit, () => writeFileSync(path, intact.subarray(0, 1)), () => writeFileSync(path, "")]) {
    damage(path);
    await assert.rejects(connect({ data, ...QUIET }), names(path));
  }
  writeFileSync(path, intact);
  assert.equal(await readPrice(await open(t, { data })), PRICE);
});

for (const source of ["a peer", "the broker log"]) {
  test(`a damaged file is replaced with the data of ${source}`, async (t) => {
    const [cluster, data] = [{ ...newCluster(), brokerLog: source !== "a peer" }, scratchDirectory()];
    if (source === "a peer") await (await open(t, cluster)).ready();
    const path = await storePrice(t, { ...cluster, data });
    flipBit(path);
    const recovered = await open(t, { ...cluster, data });
    assert.equal(await readPrice(recovered), PRICE);
    await recovered.close();
    assert.equal(existsSync(path), false);
    assert.equal(await readPrice(await open(t, { cluster: cluster.cluster, data })), PRICE);
  });
}

test("an empty broker log does not make up for a damaged file", async (t) => {
  const [{ broker, cluster }, data] = [newCluster(), scratchDirectory()];
  const path = await storePrice(t, { cluster, data });
  flipBit(path);
  await assert.rejects(connect({ broker, cluster, data, brokerLog: true, ...QUIET }).then(readPrice), names(path));
});

test("only the owner can read the files", async (t) => {
  const data = `${scratchDirectory()}/data`;
  const path = await storePrice(t, { data });
  assert.deepEqual([statSync(data).mode & 0o777, statSync(path).mode & 0o777], [0o700, 0o600]);
});
