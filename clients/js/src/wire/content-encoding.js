// Decodes a response body that `node:http` has received, by the rules of Node's `fetch`.

import { builtinModule } from "../base/platform.js";

const CODINGS = ["gzip", "x-gzip", "deflate", "br"];
/** Each layer can multiply the size of a body. */
const LAYERS_MAX = 5;

/**
 * Returns the text of a body. One with an unknown coding is not decompressed.
 * @param {Uint8Array[]} chunks
 * @param {string | null} contentEncoding The codings, in the order in which they were applied.
 * @returns {Promise<string>}
 */
export async function decodeBody(chunks, contentEncoding) {
  let bytes = chunks.length === 1 ? chunks[0] : Reflect.get(globalThis, "Buffer").concat(chunks);
  const codings = contentEncoding?.split(",").map((name) => name.trim().toLowerCase()) ?? [];
  if (bytes.length > 0 && codings.every((name) => CODINGS.includes(name))) {
    if (codings.length > LAYERS_MAX) throw new Error(`the response has more than ${LAYERS_MAX} content encodings`);
    for (const coding of codings.reverse()) bytes = await decompress(bytes, coding);
  }
  const text = bytes.toString();
  return text.startsWith("\ufeff") ? text.slice(1) : text;
}

/**
 * Some servers omit the end of the compressed stream, so that is not an error. If data is missing
 * too, the caller fails to parse the JSON.
 * @param {Uint8Array} bytes
 * @param {string} coding
 * @returns {Promise<Uint8Array>}
 */
function decompress(bytes, coding) {
  const zlib = builtinModule("zlib");
  const finishFlush = coding === "br" ? zlib.constants.BROTLI_OPERATION_FLUSH : zlib.constants.Z_SYNC_FLUSH;
  return new Promise((resolve, reject) => {
    zlib[decompressorName(bytes, coding)](
      bytes,
      { finishFlush },
      (/** @type {Error | null} */ cause, /** @type {Uint8Array} */ result) => {
        if (cause) reject(new Error(`the response is not valid ${coding} data: ${cause.message}`, { cause }));
        else resolve(result);
      },
    );
  });
}

function decompressorName(/** @type {Uint8Array} */ bytes, /** @type {string} */ coding) {
  if (coding === "br") return "brotliDecompress";
  if (coding !== "deflate") return "gunzip";
  // Some servers send deflate data without the zlib header, which starts with the method 8.
  return (bytes[0] & 0x0f) === 8 ? "inflate" : "inflateRaw";
}
