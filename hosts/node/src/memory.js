/** Up to this length, a loop copies bytes faster than a call into Node's native code. */
const SHORT_LENGTH = 128;

/** @typedef {(old: number, oldSize: number, alignment: number, size: number) => number} Realloc */
/** @typedef {{view: DataView, pointer: number, byteLength: number}} Span A string or bytes in a component's memory. */

/**
 * Copies values to and from a component's linear memory, for the generated bindings. jco's own
 * helpers allocate a buffer per string and look up `memory.buffer` per field.
 */
export class GuestMemory {
  /** The encoded length of the last string that was written. */
  writtenBytes = 0;
  #memory = { buffer: new ArrayBuffer(0) };
  #bytes = Buffer.alloc(0);
  #view = new DataView(this.#memory.buffer);
  /** @type {((result: number) => void) | undefined} */
  #free;
  #result = 0;

  attach(/** @type {{buffer: ArrayBuffer}} */ memory) {
    this.#memory = memory;
  }

  view() {
    this.#current();
    return this.#view;
  }

  readString(/** @type {number} */ pointer, /** @type {number} */ length) {
    return this.#current().toString(undefined, pointer, pointer + length);
  }

  /** Returns the address of the copy. */
  writeString(/** @type {string} */ text, /** @type {Realloc} */ realloc) {
    const length = Buffer.byteLength(text);
    const pointer = realloc(0, 0, 1, length);
    this.#current().write(text, pointer, length);
    this.writtenBytes = length;
    return pointer;
  }

  readBytes(/** @type {number} */ pointer, /** @type {number} */ length) {
    const copy = Buffer.allocUnsafe(length);
    this.#current().copy(copy, 0, pointer, pointer + length);
    return copy;
  }

  writeBytes(/** @type {Uint8Array} */ bytes, /** @type {number} */ pointer) {
    if (bytes.length > 0) this.#current().set(bytes, pointer);
  }

  /**
   * Refers to a value that is on its way to the other component. It is valid until this one runs.
   * @returns {Span}
   */
  span(/** @type {number} */ pointer, /** @type {number} */ byteLength) {
    this.#current();
    return { view: this.#view, pointer, byteLength };
  }

  /** Returns the address of the copy. */
  writeSpan(/** @type {Span} */ span, /** @type {Realloc} */ realloc) {
    const pointer = realloc(0, 0, 1, span.byteLength);
    this.copySpan(span, pointer);
    this.writtenBytes = span.byteLength;
    return pointer;
  }

  copySpan(/** @type {Span} */ { view, pointer: from, byteLength }, /** @type {number} */ to) {
    const bytes = this.#current();
    if (byteLength > SHORT_LENGTH) return bytes.set(new Uint8Array(view.buffer, from, byteLength), to);
    const target = this.#view;
    let at = 0;
    for (; at + 4 <= byteLength; at += 4) target.setInt32(to + at, view.getInt32(from + at, true), true);
    for (; at < byteLength; at++) target.setUint8(to + at, view.getUint8(from + at));
  }

  /** Keeps the result of a call, and so its spans, until `freeResult`. */
  keepResult(/** @type {(result: number) => void} */ free, /** @type {number} */ result) {
    this.#free = free;
    this.#result = result;
  }

  freeResult() {
    this.#free?.(this.#result);
    this.#free = undefined;
  }

  #current() {
    // Growing the memory detaches its buffer, which empties the views.
    if (this.#bytes.length === 0) {
      this.#bytes = Buffer.from(this.#memory.buffer);
      this.#view = new DataView(this.#memory.buffer);
    }
    return this.#bytes;
  }
}
