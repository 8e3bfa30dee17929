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
