// Maps the channel methods and events of wit/runtime/broker.wit to an amqplib channel.

/**
 * @typedef {{ tag: string, val?: any }} Variant A WIT variant, as jco represents it.
 * @typedef {import("amqplib/callback_api").Channel} Channel
 * @typedef {import("amqplib/callback_api").Message} Message
 * @typedef {(error: Error | null, reply?: any) => void} ReplyCallback
 */

/** One channel number, which can be opened again after it closes. Methods run strictly in order. */
export class BrokerChannel {
  #model;
  #emit;
  #fail;
  /** @type {Channel | undefined} */
  #channel;
  /** @type {Variant[]} */
  #waiting = [];
  #awaitsReply = false;
  /** @type {(() => void) | undefined} */
  #finished;

  /**
   * @param {import("amqplib/callback_api").Connection} model
   * @param {(event: Variant) => void} emit Receives each `channel-event`.
   * @param {(error: Error) => void} fail Ends the connection.
   */
  constructor(model, emit, fail) {
    this.#model = model;
    this.#emit = emit;
    this.#fail = fail;
  }

  /** @param {Variant} method A `channel-method`. */
  call(method) {
    this.#waiting.push(method);
    this.#run();
  }

  /**
   * Closes the channel after the waiting methods, without an event.
   * @returns {Promise<void>}
   */
  finish() {
    return new Promise((resolve) => {
      this.#finished = resolve;
      this.#run();
    });
  }

  #run() {
    while (!this.#awaitsReply) {
      const method = this.#waiting.shift();
      if (!method) {
        if (this.#finished && this.#channel) this.#channel.close(this.#finished);
        else this.#finished?.();
        this.#finished = undefined;
        return;
      }
      if (method.tag === "open") this.#open(method.val);
      else if (this.#channel) this.#send(this.#channel, method);
    }
  }

  /** @param {boolean} confirms */
  #open(confirms) {
    const replied = this.#expectReply();
    /** @type {ReplyCallback} */
    const opened = (error) => (error ? this.#fail(error) : replied(null));
    /** @type {Channel} */
    const channel = confirms ? this.#model.createConfirmChannel(opened) : this.#model.createChannel(opened);
    this.#channel = channel;
    channel.on("ack", (fields) => this.#emit({ tag: "acked", val: tagRange(fields) }));
    channel.on("nack", (fields) => this.#emit({ tag: "nacked", val: tagRange(fields) }));
    channel.on("return", (message) => this.#emit({ tag: "returned", val: message.properties.messageId }));
    channel.on("error", (error) => {
      const reply = replyOf(error);
      if (!reply) return this.#fail(error);
      this.#channel = undefined;
      this.#awaitsReply = false;
      this.#emit({ tag: "rejected", val: reply });
      this.#run();
    });
  }

  /**
   * @param {Channel} channel
   * @param {Variant} method
   */
  #send(channel, { tag, val }) {
    switch (tag) {
      case "publish": {
        const { exchange, routingKey, body, mandatory, persistent, expiration, kind, id } = val;
        const content = Buffer.from(body.buffer, body.byteOffset, body.byteLength);
        const options = { mandatory, persistent, expiration, type: kind, messageId: id };
        return channel.publish(exchange, routingKey, content, options);
      }
      case "ack":
        return channel.ack(tagged(val.tag), val.multiple);
      case "requeue":
        return channel.nack(tagged(val), false, true);
      case "declare-exchange":
        return channel.assertExchange(val, "fanout", { durable: true }, this.#expectReply());
      case "declare-queue":
        return channel.assertQueue(val[0], { durable: true, arguments: table(val[1]) }, this.#expectReply());
      case "check-queue":
        return channel.checkQueue(val, this.#expectReply());
      case "bind-queue":
        return channel.bindQueue(val[0], val[1], "", {}, this.#expectReply());
      case "delete-queue":
        return channel.deleteQueue(val, {}, this.#expectReply());
      case "prefetch":
        return channel.prefetch(val, false, this.#expectReply());
      case "consume": {
        const [queue, consumerTag, entries] = val;
        return channel.consume(
          queue,
          (message) => this.#emit(message ? delivered(consumerTag, message) : { tag: "cancelled", val: consumerTag }),
          { consumerTag, arguments: table(entries) },
          this.#expectReply(),
        );
      }
      case "cancel":
        return channel.cancel(val, this.#expectReply());
      case "close":
        this.#channel = undefined;
        return channel.close(this.#expectReply());
      default:
        throw new Error(`unsupported channel method: ${tag}`);
    }
  }

  /** @returns {ReplyCallback} */
  #expectReply() {
    this.#awaitsReply = true;
    return (error, reply) => {
      // The channel or the connection reports the cause of an error as an event.
      if (error) return;
      this.#awaitsReply = false;
      this.#emit({ tag: "replied", val: [reply?.messageCount ?? 0, reply?.consumerCount ?? 0] });
      this.#run();
    };
  }
}

/**
 * Returns the broker's reply code and text, which amqplib exposes only within its error message.
 * @param {Error} error
 * @returns {[number, string] | undefined}
 */
export function replyOf(error) {
  const match = /(\d{3}) \([\w-]+\) with message "(.*)"$/s.exec(error.message);
  return match ? [Number(match[1]), match[2]] : undefined;
}

/**
 * @param {string} consumer
 * @param {Message} message
 * @returns {Variant}
 */
function delivered(consumer, { fields, properties, content }) {
  const val = {
    consumer,
    tag: BigInt(fields.deliveryTag),
    redelivered: fields.redelivered,
    kind: properties.type,
    id: properties.messageId,
    headerNames: Object.entries(properties.headers ?? {}).map(([name, value]) =>
      name === "x-stream-offset" ? `${name}=${value}` : name,
    ),
    body: content,
  };
  return { tag: "delivered", val };
}

/** @param {{ deliveryTag: number, multiple: boolean }} fields */
function tagRange({ deliveryTag, multiple }) {
  return { tag: BigInt(deliveryTag), multiple };
}

/**
 * Returns the part of a message that identifies it in an acknowledgement.
 * @param {bigint} tag
 */
function tagged(tag) {
  return /** @type {Message} */ ({ fields: { deliveryTag: Number(tag) } });
}

/** @param {[string, Variant][]} entries */
function table(entries) {
  return Object.fromEntries(
    entries.map(([name, { tag, val }]) => [name, tag === "number" ? { "!": "long", value: val } : val]),
  );
}
