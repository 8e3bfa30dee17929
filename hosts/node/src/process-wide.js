/**
 * Returns a map that all copies of this package share, since a hot reload also reloads the package.
 * @param {string} name
 * @returns {Map<string, any>}
 */
export function processWideMap(name) {
  const key = Symbol.for(`dayfly.${name}`);
  if (!(key in globalThis)) Reflect.set(globalThis, key, new Map());
  return Reflect.get(globalThis, key);
}
