// Remaining TTLs, which count down by the browser's clock.

import { element } from "./dom.js";

setInterval(() => {
  for (const time of document.querySelectorAll("time")) {
    const text = remaining(Date.parse(time.dateTime));
    if (time.textContent !== text) time.textContent = text;
  }
}, 1000);

/** @param {number | bigint | undefined} deadline in milliseconds since 1970 */
export function countdown(deadline) {
  if (!deadline) return "";
  const date = new Date(Number(deadline));
  if (Number.isNaN(date.getTime())) return "millennia";
  const properties = { dateTime: date.toISOString(), title: `expires ${date.toLocaleString()}` };
  return element("time", properties, remaining(date.getTime()));
}

function remaining(/** @type {number} */ deadline) {
  const seconds = Math.max(0, Math.ceil((deadline - Date.now()) / 1000));
  const [minutes, hours, days] = [60, 3600, 86_400].map((unit) => Math.floor(seconds / unit));
  if (days > 0) return days > 99 ? `${days}d` : `${days}d ${hours % 24}h`;
  if (hours > 0) return `${hours}h ${minutes % 60}m`;
  return minutes > 0 ? `${minutes}m ${seconds % 60}s` : `${seconds}s`;
}
