// Serves the web console, with the same files and headers as the `dayfly` binary. The files hold no
// data, so they need no access token.

/** @type {Record<string, string>} */
const CONTENT_TYPES = {
  css: "text/css; charset=utf-8",
  html: "text/html; charset=utf-8",
  js: "text/javascript; charset=utf-8",
  svg: "image/svg+xml",
};

export function isConsoleRequest(/** @type {string} */ method, /** @type {string} */ path) {
  return (method === "GET" || method === "HEAD") && /^\/($|page\/|client\/)/.test(path);
}

/**
 * Returns undefined if there is no such file.
 * @param {typeof import("../generated/console.cjs")} bundle Loaded on first use, since it is large.
 * @param {string} path
 */
export function consoleFile({ files, policy }, path) {
  const name = path === "/" ? "/page/index.html" : path;
  if (!Object.hasOwn(files, name)) return undefined;
  const headers = {
    "content-type": CONTENT_TYPES[name.slice(name.lastIndexOf(".") + 1)],
    "content-security-policy": policy,
    "x-content-type-options": "nosniff",
    "referrer-policy": "no-referrer",
    "cache-control": "no-cache",
  };
  return { headers, body: files[name] };
}
