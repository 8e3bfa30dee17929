/**
 * Makes `instanceof` accept instances from other copies of a class. Bundlers and hot reloads load a
 * module several times, while a shared client stays with the copy that created it.
 * @param {Function} type
 * @param {string} name
 */
export function brand(type, name) {
  const mark = Symbol.for(`dayfly.${name}`);
  type.prototype[mark] = true;
  Object.defineProperty(type, Symbol.hasInstance, {
    value(/** @type {any} */ value) {
      // Subclasses inherit this method.
      return this === type ? value?.[mark] === true : Function.prototype[Symbol.hasInstance].call(this, value);
    },
  });
}
