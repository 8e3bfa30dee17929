// The runtime component's format for HTTP headers: one `name: value` per line.

export function headerBlock(/** @type {Iterable<[string, string]>} */ headers) {
  let block = "";
  // A line break would start another header. With a space, the replica rejects the value.
  for (const [name, value] of headers) block += `${name}: ${value.replace(/[\r\n]/g, " ")}\n`;
  return block;
}

/** Iterates over the names and values that are safe to send in a response. */
export function* headersIn(/** @type {string} */ block) {
  for (const [, name, value] of block.matchAll(/^([\w-]+): ([\t -~]*)$/gm)) yield [name, value];
}
