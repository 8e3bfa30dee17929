// SHA-256 (FIPS 180-4). `crypto.subtle` is asynchronous, and missing on plain HTTP pages.

/** @type {{initial: Int32Array, rounds: Int32Array} | undefined} */
let constants;

/** Returns the hash of a text's UTF-8, in lower-case hex. */
export function sha256(/** @type {string} */ text) {
  const { initial, rounds } = (constants ??= deriveConstants());
  const message = pad(new TextEncoder().encode(text));
  const [state, words] = [initial.slice(), new Int32Array(64)];
  for (let block = 0; block < message.byteLength; block += 64) {
    for (let at = 0; at < 16; at++) words[at] = message.getInt32(block + 4 * at);
    for (let at = 16; at < 64; at++) {
      const [x, y] = [words[at - 15], words[at - 2]];
      const mixed = (rotate(x, 7) ^ rotate(x, 18) ^ (x >>> 3)) + (rotate(y, 17) ^ rotate(y, 19) ^ (y >>> 10));
      words[at] = words[at - 16] + words[at - 7] + mixed;
    }
    let [a, b, c, d, e, f, g, h] = state;
    for (let at = 0; at < 64; at++) {
      const first = h + (rotate(e, 6) ^ rotate(e, 11) ^ rotate(e, 25)) + ((e & f) ^ (~e & g)) + rounds[at] + words[at];
      const second = (rotate(a, 2) ^ rotate(a, 13) ^ rotate(a, 22)) + ((a & b) ^ (a & c) ^ (b & c));
      [a, b, c, d, e, f, g, h] = [(first + second) | 0, a, b, c, (d + first) | 0, e, f, g];
    }
    [a, b, c, d, e, f, g, h].forEach((word, at) => (state[at] += word));
  }
  return Array.from(state, (word) => (word >>> 0).toString(16).padStart(8, "0")).join("");
}

function pad(/** @type {Uint8Array} */ bytes) {
  const padded = new Uint8Array(Math.ceil((bytes.length + 9) / 64) * 64);
  padded.set(bytes);
  padded[bytes.length] = 0x80;
  const view = new DataView(padded.buffer);
  view.setBigUint64(padded.length - 8, BigInt(bytes.length * 8));
  return view;
}

function rotate(/** @type {number} */ word, /** @type {number} */ bits) {
  return (word >>> bits) | (word << (32 - bits));
}

/** The constants are the first 32 fractional bits of the roots of the first primes. */
function deriveConstants() {
  /** @type {number[]} */
  const primes = [];
  for (let n = 2; primes.length < 64; n++) if (primes.every((prime) => n % prime !== 0)) primes.push(n);
  return {
    initial: Int32Array.from(primes.slice(0, 8), (prime) => (Math.sqrt(prime) % 1) * 2 ** 32),
    rounds: Int32Array.from(primes, (prime) => (Math.cbrt(prime) % 1) * 2 ** 32),
  };
}
