// Links to keys and views. They use the URL fragment, so following one does not reload the page,
// which would discard the access token.

/** @param {Record<string, string>} target such as `{type, key}` or `{view}` */
export const linkTo = (target) => `#${new URLSearchParams(target)}`;

/**
 * Calls `open` with the target of the page's URL, now and whenever the user follows a link.
 * @param {AbortSignal} signal
 * @param {(target: Record<string, string>, isInitial: boolean) => void} open
 */
export function onLink(signal, open) {
  const target = () => Object.fromEntries(new URLSearchParams(location.hash.slice(1)));
  // Unlike `hashchange`, this event also fires for a link to the current URL.
  addEventListener("popstate", () => open(target(), false), { signal });
  open(target(), true);
}
