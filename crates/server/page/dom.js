// DOM helpers. Database contents are only ever inserted as text nodes, never as HTML.

/** @type {(id: string) => any} The page's markup decides the type. */
export const $ = (id) => document.getElementById(id);

/**
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {object} properties
 * @param {...(Node | string)} children
 * @returns {HTMLElementTagNameMap[Tag]}
 */
export function element(tag, properties, ...children) {
  const made = Object.assign(document.createElement(tag), properties);
  made.append(...children);
  return made;
}

/** Skips unchanged text, to preserve the selection and keep screen readers from repeating it. */
export function setText(/** @type {Element} */ node, /** @type {string} */ text) {
  if (node.textContent !== text) node.textContent = text;
}

/** @type {(label: string, choices: string[], chosen?: string) => HTMLSelectElement} */
export function select(label, choices, chosen) {
  const options = choices.map((choice) => new Option(choice, choice, choice === chosen, choice === chosen));
  return element("select", { ariaLabel: label }, ...options);
}

/**
 * Creates a list item that `setChildren` updates in place, so that its link keeps the focus when
 * the text beside it changes.
 * @param {string} identity unique within the list
 * @param {...HTMLElement} children
 */
export function listItem(identity, ...children) {
  const item = element("li", {}, ...children);
  item.dataset.identity = identity;
  return item;
}

/**
 * Replaces an element's children, reusing unchanged ones so that they keep focus. Children must be
 * distinct.
 * @type {(parent: Element, children: HTMLElement[]) => Element}
 */
export function setChildren(parent, children) {
  const old = childrenOf(parent);
  const wanted = children.map((child) => {
    const same = child.dataset.identity && old.find((other) => other.dataset.identity === child.dataset.identity);
    if (same) same.ariaCurrent = child.ariaCurrent;
    return same ? setChildren(same, childrenOf(child)) : (old.find((other) => other.isEqualNode(child)) ?? child);
  });
  return arrange(parent, wanted);
}

function childrenOf(/** @type {Element} */ parent) {
  return /** @type {HTMLElement[]} */ ([...parent.children]);
}

/** Makes `wanted` the children of `parent`, without moving those that are already in order. */
export function arrange(/** @type {Element} */ parent, /** @type {Element[]} */ wanted) {
  const focused = document.activeElement;
  for (const child of Array.from(parent.children)) if (!wanted.includes(child)) child.remove();
  wanted.forEach((child, at) => parent.children[at] === child || parent.insertBefore(child, parent.children[at]));
  // Moving an element takes the focus from it.
  if (focused instanceof HTMLElement && focused !== document.activeElement) focused.focus({ preventScroll: true });
  return parent;
}
