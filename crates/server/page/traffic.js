// The tiles that show the store's size, the traffic and its cost.

import { element, setChildren } from "./dom.js";
import { bytes, number } from "./format.js";

// Lambda's prices on x86-64, as in crates/cli/src/pricing/price.rs. A test compares them.
const USD_GB_S = 0.000_016_666_7;
const USD_MILLION_REQUESTS = 0.2;
const FUNCTION_GB = 0.25;
const DAY_S = 86_400;
const SAMPLES_MAX = 60;
const LAMBDA_HOSTS = ["lambda", "layer"];

/**
 * @typedef {(name: string, label?: string) => number} Metric
 * @typedef {{requests: number, frames: number, frame_bytes: number}} Rates
 */

/** Returns a function that sums the series of a metric, optionally filtered by a label. */
/** @type {(text: string) => Metric} */
export function parseMetrics(text) {
  const series = [...text.matchAll(/^dayfly_(\w+)(.*) (\S+)$/gm)];
  return (name, label = "") =>
    series.reduce((sum, line) => (line[1] === name && line[2].includes(label) ? sum + Number(line[3]) : sum), 0);
}

export class Traffic {
  #node;
  /** @type {Rates[]} */
  #rates = [];
  /** @type {{metric: Metric, now: number} | undefined} */
  #previous;

  constructor(/** @type {HTMLElement} */ node) {
    this.#node = node;
  }

  /** @type {(status: Record<string, any>, members: {host: string, state: string}[], metric?: Metric) => void} */
  show(status, members, metric) {
    if (metric) this.#sample(metric);
    setChildren(this.#node, [
      tile("Stored", bytes(status.store_bytes), `keys: ${number(status.keys)}, entries: ${number(status.entries)}`),
      ...(status.usage ? [usageTile(status.usage)] : []),
      ...(metric ? rateTiles(this.#rates, metric) : []),
      ...costTiles(this.#rates, members, Boolean(metric?.("killed_total"))),
    ]);
  }

  #sample(/** @type {Metric} */ metric) {
    const [previous, now] = [this.#previous, performance.now() / 1000];
    this.#previous = { metric, now };
    if (!previous) return;
    // Totals drop when a replica exits, so clamp rates at zero.
    const rate = (/** @type {string} */ name) =>
      Math.max(0, metric(`${name}_total`) - previous.metric(`${name}_total`)) / (now - previous.now);
    this.#rates.push({ requests: rate("requests"), frames: rate("frames"), frame_bytes: rate("frame_bytes") });
    if (this.#rates.length > SAMPLES_MAX) this.#rates.shift();
  }
}

function rateTiles(/** @type {Rates[]} */ rates, /** @type {Metric} */ metric) {
  const history = (/** @type {keyof Rates} */ name) => rates.map((rate) => rate[name]);
  /** @type {(title: string, name: keyof Rates, format: (rate: number) => string, note: string) => HTMLElement} */
  const rateTile = (title, name, format, note) =>
    tile(title, rates.length > 0 ? `${format(history(name).at(-1) ?? 0)}/s` : "…", note, sparkline(history(name)));
  const failed = metric("requests_total", 'status="5xx"');
  return [
    rateTile("Requests", "requests", number, `${number(metric("requests_total"))} total, ${number(failed)} failed`),
    rateTile("Broker frames", "frames", number, `${number(metric("frames_total"))} total`),
    rateTile("Broker traffic", "frame_bytes", bytes, `${bytes(metric("frame_bytes_total"))} total`),
  ];
}

/**
 * Prices the members that run on Lambda. With `dayfly up --ephemeral`, all members stand for
 * functions, and this server's requests for their invocations.
 * @param {Rates[]} rates
 * @param {{host: string, state: string}[]} members
 * @param {boolean} isEphemeral
 */
function costTiles(rates, members, isEphemeral) {
  const functions = members.filter(
    ({ host, state }) => state !== "gone" && (isEphemeral || LAMBDA_HOSTS.includes(host)),
  );
  if (functions.length === 0) return [];
  const awake = functions.filter(({ state }) => state === "awake").length;
  const requests = isEphemeral ? rates.reduce((mean, rate) => mean + rate.requests / rates.length, 0) : 0;
  const awakeUsd = awake * FUNCTION_GB * USD_GB_S * DAY_S;
  const requestsUsd = (requests * DAY_S * USD_MILLION_REQUESTS) / 1e6;
  const forRequests = isEphemeral ? `${usd(requestsUsd)} for requests` : "without requests";
  const note = `${usd(awakeUsd)} for ${awake} awake at 256\u00a0MB, ${forRequests}`;
  return [tile("Estimated Lambda cost", `${usd(awakeUsd + requestsUsd)}/day`, note)];
}

/** @type {(title: string, figure: string, note: string, chart?: Node | string) => HTMLElement} */
function tile(title, figure, note, chart = "") {
  const muted = (/** @type {"h2" | "p"} */ tag, /** @type {string} */ text) =>
    element(tag, { className: "muted" }, text);
  const parts = [muted("h2", title), element("strong", {}, figure), muted("p", note), chart];
  return element("div", { className: "card" }, ...parts);
}

function sparkline(/** @type {number[]} */ values) {
  const [svg, line] = ["svg", "polyline"].map((tag) => document.createElementNS("http://www.w3.org/2000/svg", tag));
  const top = Math.max(1, ...values);
  line.setAttribute("points", values.map((value, at) => `${at},${11 - (10 * value) / top}`).join(" "));
  svg.setAttribute("viewBox", `0 0 ${Math.max(1, values.length - 1)} 12`);
  svg.setAttribute("preserveAspectRatio", "none");
  svg.setAttribute("aria-hidden", "true");
  svg.append(line);
  return svg;
}

function usd(/** @type {number} */ amount) {
  return `$${amount.toFixed(2)}`;
}

/** Shows how full the store is, with a breakdown by kind of content. */
function usageTile(/** @type {Record<string, number>} */ { data, sequenced_keys, caller_keys, writers, views, limit }) {
  const percent = Math.floor((100 * (data + sequenced_keys + writers)) / limit);
  const parts = { data, "idempotency keys": sequenced_keys + caller_keys, writers, views };
  const note = Object.entries(parts).map(([name, size]) => `${name}: ${bytes(size)}`);
  return tile("Store usage", `${percent}\u00a0% of ${bytes(limit)}`, note.join(", "));
}
