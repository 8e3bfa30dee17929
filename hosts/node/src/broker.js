// Performs the commands of wit/runtime/broker.wit with amqplib. The component makes every decision.
//
// This uses amqplib's callback API, because promises would reorder replies and deliveries.

import { authorities } from "./authorities.js";
import { BrokerChannel, replyOf } from "./broker-channel.js";
import { loadAmqp } from "./lazy.cjs";

/**
 * @typedef {import("./broker-channel.js").Variant} Variant
 * @typedef {{ host: string, port: number, tls: boolean, ca?: string, user: string, password: string,
 *   vhost: string, heartbeatS: number, name: string }} Endpoint
 */

/** Holds at most one connection to the broker at a time. */
export class BrokerAdapter {
  #report;
  /** @type {BrokerConnection | undefined} */
  #connection;

  /** @param {(events: any[]) => void} report Receives batches of events, never during `perform`. */
  constructor(report) {
    this.#report = report;
  }

  /**
   * Performs a `broker-command`. A failure is reported as an event.
   * @param {Variant} command
   */
  perform({ tag, val }) {
    try {
      switch (tag) {
        case "connect":
          this.destroy();
          this.#connection = new BrokerConnection(this.#report);
          return this.#connection.open(val);
        case "call":
          return this.#connection?.call(val[0], val[1]);
        case "close":
          return this.#connection?.close();
        case "disconnect":
          return this.destroy();
        default:
          throw new Error(`unsupported broker command: ${tag}`);
      }
    } catch (error) {
      this.#connection?.fail(/** @type {Error} */ (error));
    }
  }

  /** Destroys the socket and its timers, without waiting for the broker. No event follows. */
  destroy() {
    this.#connection?.destroy();
    this.#connection = undefined;
  }
}

class BrokerConnection {
  #report;
  #abort = new AbortController();
  /** @type {import("amqplib/callback_api").Connection | undefined} */
  #model;
  /** @type {Map<number, BrokerChannel>} */
  #channels = new Map();
  /** @type {Variant[]} */
  #events = [];

  /** @param {(events: Variant[]) => void} report */
  constructor(report) {
    this.#report = report;
  }

  /** @param {Endpoint} endpoint */
  open(endpoint) {
    const address = {
      protocol: endpoint.tls ? "amqps" : "amqp",
      hostname: endpoint.host,
      port: endpoint.port,
      username: endpoint.user,
      password: endpoint.password,
      vhost: encodeURIComponent(endpoint.vhost),
      // In amqplib, 0 would disable heartbeats.
      heartbeat: endpoint.heartbeatS || undefined,
    };
    const options = {
      noDelay: true,
      signal: this.#abort.signal,
      clientProperties: { connection_name: endpoint.name },
      ca: endpoint.tls ? authorities([endpoint.ca]) : undefined,
    };
    loadAmqp().connect(address, options, (error, model) => {
      // amqplib drops the code and text of a rejected `connection.open`, which may be temporary.
      if (error?.message.startsWith("Expected ConnectionOpenOk")) {
        const reason = `no access to vhost ${endpoint.vhost}: it is missing, forbidden, down or at its connection limit`;
        return this.fail(new Error(reason));
      }
      if (error) return this.fail(error);
      this.#model = model;
      coalesceWrites(Reflect.get(model.connection, "stream"));
      model.on("error", (cause) => this.fail(cause));
      model.on("close", (cause) => (cause ? this.fail(cause) : this.#emit({ tag: "closed" })));
      model.on("blocked", (reason) => this.#emit({ tag: "blocked", val: reason }));
      model.on("unblocked", () => this.#emit({ tag: "blocked", val: undefined }));
      const { product, version } = model.connection.serverProperties;
      this.#emit({ tag: "opened", val: [String(product), String(version)] });
    });
  }

  /**
   * @param {number} number
   * @param {Variant} method
   */
  call(number, method) {
    if (!this.#model) throw new Error("the connection is not open");
    let channel = this.#channels.get(number);
    if (!channel) {
      channel = new BrokerChannel(
        this.#model,
        (event) => this.#emit({ tag: "channel", val: [number, event] }),
        (error) => this.fail(error),
      );
      this.#channels.set(number, channel);
    }
    channel.call(method);
  }

  close() {
    // amqplib sends `connection.close` ahead of the channels' buffered frames, so close them first.
    Promise.all([...this.#channels.values()].map((channel) => channel.finish()))
      .then(() => this.#model?.close())
      .catch((error) => this.fail(error));
  }

  /** @param {Error} error */
  fail(error) {
    this.#emit(eventOf(error));
  }

  destroy() {
    this.#abort.abort();
  }

  /** @param {Variant} event */
  #emit(event) {
    if (this.#events.push(event) > 1) return;
    queueMicrotask(() => {
      const events = this.#events.splice(0);
      if (!this.#abort.signal.aborted) this.#report(events);
    });
  }
}

/**
 * Joins consecutive writes into one system call. amqplib writes each AMQP frame by itself, and the
 * broker would wake up for each.
 * @param {import("node:net").Socket} socket
 */
function coalesceWrites(socket) {
  const write = socket.write.bind(socket);
  socket.write = (/** @type {Uint8Array} */ bytes) => {
    socket.cork();
    Promise.resolve().then(() => socket.uncork());
    return write(bytes);
  };
}

/**
 * Converts an error of Node or amqplib to a `broker-event`.
 * @param {Error & { code?: unknown, reason?: string }} error
 * @returns {Variant}
 */
function eventOf(error) {
  const reply = replyOf(error);
  if (reply) return { tag: "rejected", val: reply };
  const code = String(error.code);
  const text = error.reason || error.message || code;
  let failure = "other";
  if (code === "ECONNREFUSED") failure = "refused";
  else if (/^ERR_(TLS|SSL)_|CERT|SIGNATURE|^INVALID_(CA|PURPOSE)$/.test(code)) failure = "tls";
  else if (code === "ECONNRESET" || text.startsWith("Socket closed")) failure = "reset";
  else if (error.code === undefined && /frame/i.test(text)) failure = "not-amqp";
  return { tag: "ended", val: [failure, text] };
}
