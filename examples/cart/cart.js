// One cart shared by two devices. Checkout removes the items that were paid for and keeps items
// added concurrently.

import { Dayfly } from "dayfly";

const [phoneUrl = "http://127.0.0.1:8080", laptopUrl = phoneUrl] = process.argv.slice(2);
const key = `cart/${crypto.randomUUID()}`;
const phone = new Dayfly(phoneUrl);
const laptop = new Dayfly(laptopUrl);

const put = (db, item, count) =>
  db.map(key).update({ [item]: { type: "pncounter", increment: count } }, { expiresIn: 86_400 });
const describe = (cart) =>
  Object.entries(cart)
    .map(([item, { pncounter }]) => `${pncounter} ${item}`)
    .sort()
    .join(", ");

await put(phone, "apples", 3);
const { value, observed } = await phone.map(key).read();

// While the phone checks out, the laptop adds more items.
await put(laptop, "apples", 2);
await put(laptop, "pears", 4);

await phone.map(key).delete({ observed });
console.log(`paid: ${describe(value)}`);

// Importing the phone's session guarantees that the laptop sees the checkout at any replica.
laptop.session.import(phone.session.export());
console.log(`left: ${describe(await laptop.map(key).get())}`);
