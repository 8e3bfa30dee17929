import { within } from "../base/time.js";

/**
 * An incremental parser for server-sent events (HTML standard, section 9.2.6). Chunks may be split
 * at any byte.
 */
export class EventParser {
  #decoder = new TextDecoder();
  #line = "";
  #endedWithCr = false;
  #data = "";
  #id = "";

  /** Returns the events that these bytes complete. */
  push(/** @type {Uint8Array} */ bytes) {
    const text = this.#decoder.decode(bytes, { stream: true });
    if (text === "") return [];
    const lines = text.slice(this.#endedWithCr && text[0] === "\n" ? 1 : 0).split(/\r\n|\r|\n/);
    this.#endedWithCr = text.endsWith("\r");
    lines[0] = this.#line + lines[0];
    this.#line = lines.pop() ?? "";
    const events = [];
    for (const line of lines) {
      const [, field, value] = /^([^:]*):? ?(.*)$/s.exec(line) ?? [];
      if (field === "data") this.#data += `${value}\n`;
      if (field === "id") this.#id = value;
      if (line === "" && this.#data !== "") {
        events.push({ id: this.#id, data: this.#data.slice(0, -1) });
        this.#data = "";
      }
    }
    return events;
  }
}

/**
 * Yields the events of a stream until it ends, or has been silent for too long.
 * @param {ReadableStream<Uint8Array>} stream
 * @param {number} silenceMs
 * @param {AbortSignal | undefined} signal
 * @param {() => void} onBroken
 */
export async function* events(stream, silenceMs, signal, onBroken) {
  const reader = stream.getReader();
  const parser = new EventParser();
  // Close the connection on abort even if the caller never resumes the generator.
  const close = () => void reader.cancel().catch(() => {});
  signal?.addEventListener("abort", close);
  try {
    for (;;) {
      const { done, value } = await within(silenceMs, signal, reader.read());
      if (done) return;
      yield* parser.push(value);
    }
  } catch {
    if (!signal?.aborted) onBroken();
  } finally {
    signal?.removeEventListener("abort", close);
    close();
  }
}
