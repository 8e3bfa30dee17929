/** @type {WeakMap<object, string[]>} */
const namesByPrototype = new WeakMap();

/**
 * Binds the public methods of an object to it. Every class that users receive calls this in its
 * constructor.
 *
 * UI frameworks wrap reactive state in proxies or copy it, and a proxy or copy has no private
 * fields. A bound method runs on the original, so the framework also never tracks client internals.
 * @param {object} instance
 */
export function bindMethods(instance) {
  const prototype = Object.getPrototypeOf(instance);
  for (const name of namesByPrototype.get(prototype) ?? findMethods(prototype)) {
    if (Object.hasOwn(instance, name)) continue;
    // Look the method up on each call, so that a test's mock on the prototype takes effect.
    const value = (/** @type {unknown[]} */ ...all) => prototype[name].apply(instance, all);
    Object.defineProperty(instance, name, { value, writable: true, configurable: true });
  }
}

/** Lists the public methods of a class, and caches them because most calls create a new handle. */
function findMethods(/** @type {object} */ prototype) {
  const names = [];
  for (let owner = prototype; owner !== Object.prototype; owner = Object.getPrototypeOf(owner)) {
    for (const [name, { value }] of Object.entries(Object.getOwnPropertyDescriptors(owner))) {
      if (name !== "constructor" && !name.startsWith("_") && typeof value === "function") names.push(name);
    }
  }
  namesByPrototype.set(prototype, names);
  return names;
}
