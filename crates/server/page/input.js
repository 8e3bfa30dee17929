// Parses what the user has typed.

import { parse } from "../client/index.js";

export function parseValue(/** @type {string} */ text) {
  try {
    return parse(text, { exactNumbers: true });
  } catch {
    throw new Error('The value is not valid JSON. Put quotes around text, as in "anna".');
  }
}

export function parseAmount(/** @type {string} */ text) {
  if (!/^\s*0*[1-9]\d*\s*$/.test(text)) throw new Error("Enter a whole number above 0.");
  return BigInt(text);
}

export function parseSeconds(/** @type {string} */ text) {
  if (!/^\s*0*[1-9]\d{0,9}\s*$/.test(text)) throw new Error("Enter the TTL as a whole number of seconds.");
  return Number(text);
}

export function parsePercent(/** @type {string} */ text) {
  if (!/^\s*\d+(\.\d\d?)?\s*$/.test(text) || Number(text) > 100) throw new Error("Enter a number from 0 to 100.");
  return Number(text);
}
