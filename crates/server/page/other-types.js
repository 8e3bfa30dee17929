// Warns if the selected name exists with other types, whose keys the editor would not change.

import { db } from "./access.js";
import { $, element } from "./dom.js";
import { linkTo } from "./links.js";

/** A listing is sorted by name, so a page of this size holds every type of the prefix itself. */
const LOOKUP_KEYS = 32;

export const resetOtherTypes = () => $("other-types").replaceChildren();

/** @type {(selected: {type: string, key: string}, signal: AbortSignal) => Promise<void>} */
export async function showOtherTypes({ type, key }, signal) {
  // The access token may lack the right to list other types. The editor reports all other errors.
  const page = await db.keyPage({ prefix: key, limit: LOOKUP_KEYS }, { signal }).catch(() => undefined);
  if (!page || signal.aborted) return;
  const others = page.keys.filter((it) => it.key === key && it.type !== type);
  if (others.length === 0) return resetOtherTypes();
  const links = others.flatMap((other) => [" and ", element("a", { href: linkTo(other) }, other.type)]).slice(1);
  const consequence = `. Each type is a separate key, so a write here changes only the ${type}.`;
  $("other-types").replaceChildren("This name also exists as ", ...links, consequence);
}
