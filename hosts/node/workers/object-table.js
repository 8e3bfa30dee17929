/** @typedef {{key: string, etag: string, size: number}} StoredObject */

/** A row may have 2 MB. A smaller one saves memory, since each download holds one at a time. */
const ROW_BYTES = 256 << 10;

/** Stores the objects of a bucket in a Durable Object's SQLite database. */
export class ObjectTable {
  #storage;
  #sql;

  constructor(/** @type {DurableObjectStorage} */ storage) {
    this.#storage = storage;
    this.#sql = storage.sql;
    this.#sql.exec(`CREATE TABLE IF NOT EXISTS dayfly_objects (
      key TEXT, part INTEGER, etag TEXT, size INTEGER, bytes BLOB, PRIMARY KEY (key, part))`);
  }

  keys() {
    const rows = this.#sql.exec("SELECT key FROM dayfly_objects WHERE part = 0 ORDER BY key");
    return rows.toArray().map(({ key }) => String(key));
  }

  find(/** @type {string} */ key) {
    const rows = this.#sql.exec("SELECT key, etag, size FROM dayfly_objects WHERE key = ? AND part = 0", key);
    return /** @type {StoredObject | undefined} */ (rows.toArray()[0]);
  }

  read(/** @type {StoredObject} */ object) {
    const bytes = new Uint8Array(object.size);
    let offset = 0;
    for (const part of this.#parts(object)) {
      bytes.set(part, offset);
      offset += part.length;
    }
    return bytes;
  }

  /** Like `read`, but returns a large object as a stream, which fails if the object is replaced. */
  open(/** @type {StoredObject} */ object) {
    if (object.size <= ROW_BYTES) return this.read(object);
    const { readable, writable } = new FixedLengthStream(object.size);
    const writer = writable.getWriter();
    this.#copy(object, writer).catch((error) => writer.abort(error).catch(() => {}));
    return readable;
  }

  /** Replaces an object atomically, and returns its ETag. */
  put(/** @type {string} */ key, /** @type {Uint8Array} */ bytes) {
    const etag = `"${crypto.randomUUID()}"`;
    const count = Math.max(1, Math.ceil(bytes.length / ROW_BYTES));
    // An update leaves the index alone, and so is billed as one row.
    const upsert = `INSERT INTO dayfly_objects VALUES (?, ?, ?, ?, ?)
      ON CONFLICT DO UPDATE SET etag = excluded.etag, size = excluded.size, bytes = excluded.bytes`;
    this.#storage.transactionSync(() => {
      for (let part = 0; part < count; part++) {
        this.#sql.exec(upsert, key, part, etag, bytes.length, bytes.subarray(part * ROW_BYTES, (part + 1) * ROW_BYTES));
      }
      this.#sql.exec("DELETE FROM dayfly_objects WHERE key = ? AND part >= ?", key, count);
    });
    return etag;
  }

  delete(/** @type {string} */ key) {
    this.#sql.exec("DELETE FROM dayfly_objects WHERE key = ?", key);
  }

  async #copy(/** @type {StoredObject} */ object, /** @type {WritableStreamDefaultWriter} */ writer) {
    for (const part of this.#parts(object)) await writer.write(part);
    await writer.close();
  }

  *#parts(/** @type {StoredObject} */ { key, etag, size }) {
    const select = "SELECT bytes FROM dayfly_objects WHERE key = ? AND part = ? AND etag = ?";
    for (let part = 0; part * ROW_BYTES < size; part++) {
      const [row] = this.#sql.exec(select, key, part, etag).toArray();
      if (!row) throw new Error(`${key} was replaced during its download`);
      yield new Uint8Array(/** @type {ArrayBuffer} */ (row.bytes));
    }
  }
}
