// The controls that change a counter, a flag or a TTL, or delete a key. Each makes one change.

import { stringify } from "../client/index.js";
import { Control, action, button, consume, field } from "./control.js";
import { countdown } from "./countdown.js";
import { element } from "./dom.js";
import { parseAmount, parseSeconds } from "./input.js";

/**
 * @typedef {import("./stored-key.js").StoredKey} StoredKey
 * @typedef {{node: HTMLElement, show?: (body: import("./stored-key.js").Body) => void}} Part
 */

const UNLOCK_WARNING = "Release the locked amount? If the replica that leased it is alive, it may be spent twice.";

/** @type {(key: StoredKey) => Part} */
export function counterControl(key) {
  const amount = field("Amount", { inputMode: "numeric" });
  /** @type {(label: string, operation: object) => Promise<import("./changes.js").Outcome>} */
  const apply = (label, operation) => key.submit(status, label, async () => void (await key.write([operation])));
  const unlock = action("Unlock", () => confirm(UNLOCK_WARNING) && apply("unlock", { unlock: true }));
  const buttons = [button("Increase"), ...(key.type === "gcounter" ? [] : [button("Decrease")]), unlock];
  const { node, status } = new Control("counter", [amount, ...buttons], (_, direction) => {
    const by = parseAmount(amount.value);
    const operation = direction === "Decrease" ? { decrement: by } : { increment: by };
    return consume([amount], apply(`${direction.toLowerCase()} by ${by}`, operation));
  });
  return { node, show: ({ locked }) => (unlock.hidden = !locked) };
}

/** @type {(key: StoredKey) => Part} */
export function flagControl(key) {
  const { node } = new Control("flag", [button("Enable"), button("Disable")], (status, verb) =>
    key.submit(status, verb.toLowerCase(), () => key.assign({ path: [], type: key.type }, verb === "Enable")),
  );
  return { node };
}

/**
 * Creates the control for the TTL of a key or an item.
 * @param {StoredKey} key
 * @param {string} subject
 * @param {(expiresIn: number | null) => Promise<void>} setTtl
 * @returns {Required<Part> & {seconds: HTMLInputElement}}
 */
export function ttlControl(key, subject, setTtl) {
  const seconds = field(`TTL of ${subject}, in seconds`, { placeholder: "TTL in seconds", inputMode: "numeric" });
  const remove = action("Remove TTL", () => key.submit(status, `remove the TTL of ${subject}`, () => setTtl(null)));
  const { node, status } = new Control("ttl", [seconds, button("Set TTL"), remove], (status) => {
    const expiresIn = parseSeconds(seconds.value);
    return consume(
      [seconds],
      key.submit(status, `set the TTL of ${subject}`, () => setTtl(expiresIn)),
    );
  });
  return { node, seconds, show: ({ expires_at }) => (remove.hidden = !expires_at) };
}

/** @type {(key: StoredKey) => Part} */
export function keyTtlControl(key) {
  return ttlControl(key, "the key", async (expiresIn) => {
    await key.requireKey();
    await key.write([{ expire: true, expiresIn }]);
  });
}

/** @type {() => Part} */
export function expiryNote() {
  const node = element("p", { id: "expiry", className: "muted" });
  return { node, show: ({ expires_at: at }) => node.replaceChildren(...(at ? ["Expires in ", countdown(at)] : [])) };
}

/** @type {(key: StoredKey) => Part} */
export function deleteControl(key) {
  const { node } = new Control("delete", [button("Delete key")], (status) => {
    if (!confirm(`Delete the ${key.type} ${stringify(key.key)} on all replicas?`)) return;
    return key.submit(status, "delete", async () => {
      await key.requireKey();
      await key.write([{ delete: true }]);
      return "Deleted.";
    });
  });
  return { node };
}
