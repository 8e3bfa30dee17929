// Tracks each player's best score. A maxregister keeps the largest value, regardless of the order
// in which writes arrive.

import { Dayfly } from "dayfly";

const db = new Dayfly((process.env.DAYFLY_URL ?? "http://127.0.0.1:8080").split(","));
const prefix = "score/";
const [player, points] = process.argv.slice(2);

if (player === undefined) {
  for await (const { values } of db.watch({ prefix, type: "maxregister", top: 3 })) {
    const places = values.map(({ key, value }) => `${key.slice(prefix.length)} ${value}`);
    console.log(`top: ${places.join(", ") || "no scores yet"}`);
  }
} else if (/^\d+$/.test(points)) {
  console.log(`best score of ${player}: ${await db.maxregister(prefix + player).set(BigInt(points))}`);
} else {
  console.error("usage: scoreboard.js [PLAYER POINTS]");
  process.exitCode = 2;
}
