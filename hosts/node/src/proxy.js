// Chooses the proxy for an outbound request from the conventional variables.

import { BlockList, isIP } from "node:net";

/** @typedef {Record<string, string | undefined>} Variables */

const LOOPBACK = ["localhost", "127.0.0.0/8", "::1"];

/** Returns the proxy's URL, or undefined for a direct connection. */
export function proxyFor(/** @type {URL} */ url, /** @type {Variables} */ variables) {
  const read = (/** @type {string} */ name) => variables[name.toLowerCase()] || variables[name] || "";
  const name = [url.protocol === "https:" ? "HTTPS_PROXY" : "HTTP_PROXY", "ALL_PROXY"].find(read);
  const exceptions = read("NO_PROXY").match(/[^\s,]+/g) ?? [];
  if (!name || [...LOOPBACK, ...exceptions].some((rule) => matches(url, rule.toLowerCase()))) return undefined;
  const proxy = read(name).includes("://") ? read(name) : `http://${read(name)}`;
  if (/^https?:/i.test(proxy) && URL.canParse(proxy)) return new URL(proxy);
  throw Object.assign(new Error(`${name} must be an http:// or https:// URL`), { code: "PROXY_FAILED" });
}

/** Returns a URL's host and port in the form that sockets take. */
export function addressOf(/** @type {URL} */ { hostname, port, protocol }) {
  return { host: hostname.replace(/^\[|\]$/g, ""), port: Number(port || (protocol === "https:" ? 443 : 80)) };
}

/** A rule is `*`, a domain with its subdomains, an address or a CIDR range, with an optional port. */
function matches(/** @type {URL} */ url, /** @type {string} */ rule) {
  if (rule === "*") return true;
  const { host, port } = addressOf(url);
  const [, pattern = rule, onlyPort] = /^\[(.+)\](?::(\d+))?$/.exec(rule) ?? /^([^:]+):(\d+)$/.exec(rule) ?? [];
  if (onlyPort && Number(onlyPort) !== port) return false;
  if (!isIP(host)) return `.${host.replace(/\.$/, "")}`.endsWith(`.${pattern.replace(/^\*?\.|\.$/g, "")}`);
  const [, network = "", length] = /^([^/]+)(?:\/(\d+))?$/.exec(pattern) ?? [];
  const bits = isIP(network) === 4 ? 32 : 128;
  if (!isIP(network) || Number(length) > bits) return false;
  const range = new BlockList();
  range.addSubnet(network, Number(length ?? bits), familyOf(network));
  return range.check(host, familyOf(host));
}

function familyOf(/** @type {string} */ address) {
  return isIP(address) === 4 ? "ipv4" : "ipv6";
}
