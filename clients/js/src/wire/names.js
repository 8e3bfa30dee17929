// Keeps proxies from altering the name of a key, view or trigger. Many decode or normalize the path
// of a URL, which turns "/about" into "about", but they leave the query string alone.

/**
 * Moves the name into the query if it is not safe in the path.
 * @param {string} path The path, with the name as its last segment, and an optional query.
 */
export function protectName(path) {
  const [, parent, name = "", query] = /^(\/v1\/(?:data\/\w+|views|triggers))\/([^/?]+)(?:\?(.+))?$/.exec(path) ?? [];
  // ":" and "@" are common in keys, and decoding them is harmless.
  if (name !== "." && name !== ".." && !/%(?!3A|40)/.test(name)) return path;
  const start = parent.startsWith("/v1/data/") ? `${parent}?key=` : `${parent.slice(0, -1)}?name=`;
  // `fetch` encodes "'" only in a query, but an idempotency key needs one spelling for all
  // attempts.
  return start + name.replaceAll("'", "%27") + (query ? `&${query}` : "");
}
