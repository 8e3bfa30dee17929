// A Lambda function and a Spin application increment the same counter. They share only a broker and
// a cluster name.

import { Dayfly } from "dayfly";

if (process.argv.length !== 4) {
  console.error("usage: counter.js LAMBDA_URL SPIN_URL");
  process.exit(2);
}
const [lambda, spin] = process.argv.slice(2).map((url) => new Dayfly(url, { token: process.env.DAYFLY_TOKEN }));

const counters = [lambda.gcounter("visits"), spin.gcounter("visits")];

const before = Math.max(...(await Promise.all(counters.map((counter) => counter.get()))));
for (let round = 0; round < 5; round++) await Promise.all(counters.map((counter) => counter.increment()));

// Wait on both concurrently: a replica can send writes that the other missed only while it is
// awake.
const [atLambda, atSpin] = await Promise.all(counters.map((counter) => counter.until(before + 10)));
console.log(`Lambda reads ${atLambda}, Spin reads ${atSpin}`);
