// Formats numbers, sizes and values for display.

import { stringify } from "../client/index.js";

const SHOWN_CHARS_MAX = 200_000;
const EXCERPT_CHARS = 60;

export const { format: number } = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });

/** @param {number} count */
export function bytes(count) {
  const power = [2 ** 10, 2 ** 20, 2 ** 30].filter((unit) => count >= unit).length;
  return `${number(count / 1024 ** power)} ${["B", "KiB", "MiB", "GiB"][power]}`;
}

/** Shortens a text for a message. */
export function excerpt(/** @type {string} */ text) {
  return text.length > EXCERPT_CHARS ? `${text.slice(0, EXCERPT_CHARS)}…` : text;
}

/**
 * Pretty-prints JSON, and truncates text that is too long for a page.
 * @param {unknown} value
 */
export function prettyJson(value) {
  const text = layOut(value, "");
  const more = text.length - SHOWN_CHARS_MAX;
  return more > 0 ? `${text.slice(0, SHOWN_CHARS_MAX)}\n… and ${more} more characters` : text;
}

/**
 * Splits long arrays and objects into one line per member.
 * @param {any} value
 * @param {string} indent
 * @returns {string}
 */
export function layOut(value, indent) {
  const text = stringify(value);
  if (text.length <= 60 || !"[{".includes(text[0])) return text;
  const label = (/** @type {string} */ name) => (Array.isArray(value) ? "" : `${stringify(name)}: `);
  const lines = Object.entries(value).map(([name, item]) => `${indent}  ${label(name)}${layOut(item, `${indent}  `)}`);
  return `${text[0]}\n${lines.join(",\n")}\n${indent}${text.at(-1)}`;
}
