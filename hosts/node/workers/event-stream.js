/** A stream is paused once this many characters are unread. */
const UNREAD_MAX = 16 << 10;
/** A client that reads nothing for this long is dropped, so that the home can hibernate. */
const STALL_MS = 60_000;

/** The body of a response with server-sent events. */
export class EventStream {
  #writer;
  #source;
  #unread = 0;

  constructor(/** @type {{pause(isPaused: boolean): void, cancel(): void}} */ source) {
    const { readable, writable } = new IdentityTransformStream();
    this.readable = readable;
    this.#writer = writable.getWriter();
    this.#source = source;
  }

  async write(/** @type {string} */ text) {
    const stall = setTimeout(() => this.#drop(), STALL_MS);
    this.#addUnread(text.length);
    // A failed write is the only sign that the client has gone.
    await this.#writer.write(new TextEncoder().encode(text)).catch(() => this.#drop());
    this.#addUnread(-text.length);
    clearTimeout(stall);
  }

  end() {
    this.#writer.close().catch(() => {});
  }

  #addUnread(/** @type {number} */ length) {
    const wasPaused = this.#unread > UNREAD_MAX;
    this.#unread += length;
    const isPaused = this.#unread > UNREAD_MAX;
    if (isPaused !== wasPaused) this.#source.pause(isPaused);
  }

  #drop() {
    this.#writer.abort().catch(() => {});
    this.#source.cancel();
  }
}
