// RabbitMQ in virtual time, behind the transport `library` of wit/runtime/broker.wit. It has classic
// queues and streams, without size limits.

const LATENCY_MS = 0.2;
/** A persistent message is delivered at once, but confirmed only after a disk sync. */
const SYNC_MS = 0.5;

export class VirtualBroker {
  /** "open", "cut" (refuses connections) or "silent" (passes nothing on until it is open again). */
  mode = "open";
  queues = new Map();
  connections = new Set();

  constructor(/** @type {import("./virtual-cluster.js").VirtualCluster} */ cluster) {
    this.cluster = cluster;
  }

  setMode(mode) {
    this.mode = mode;
    if (mode === "cut") this.dropConnections();
    if (mode === "open") for (const connection of this.connections) connection.resume();
  }

  dropConnections() {
    for (const connection of this.connections) connection.reset("reset");
  }

  /** Opens a connection. `exclusiveQueue` is deleted with it. */
  connect(report, exclusiveQueue) {
    const connection = new Connection(this, report, exclusiveQueue);
    this.connections.add(connection);
    if (this.mode === "cut") connection.reset("refused");
    else connection.transmit(() => connection.emit({ tag: "opened", val: ["RabbitMQ", "3.10.8"] }));
    return connection;
  }

  route({ exchange, routingKey }) {
    const all = [...this.queues.values()];
    return all.filter((queue) => (exchange ? queue.exchange === exchange : queue.name === routingKey));
  }

  dispatch(queue) {
    const { consumers, messages } = queue;
    if (queue.isStream) {
      for (const consumer of consumers)
        while (consumer.offset < messages.length)
          consumer.connection.deliver(consumer, queue, messages[consumer.offset++]);
      return;
    }
    while (consumers.length > 0 && messages.length > 0) {
      const message = messages.shift();
      if (message.expiresMs < this.cluster.nowMs) continue;
      const consumer = consumers[queue.isSingleActive ? 0 : queue.delivered++ % consumers.length];
      consumer.connection.deliver(consumer, queue, message);
    }
  }
}

class Connection {
  #broker;
  #report;
  #exclusiveQueue;
  /** What is under way in either direction while the broker is silent. */
  #held = [];
  #isOpen = true;
  /** The number of publishes and of deliveries on each channel. */
  #published = new Map();
  #delivered = new Map();
  #unacknowledged = [];
  /**
   * The channels that the broker has closed. It ignores their methods until they are opened again.
   */
  #closed = new Set();

  constructor(broker, report, exclusiveQueue) {
    this.#broker = broker;
    this.#report = report;
    this.#exclusiveQueue = exclusiveQueue;
  }

  /** Performs a `broker-command`. */
  send({ tag, val }) {
    if (tag === "call") this.transmit(() => this.#call(val[0], val[1]));
    if (tag === "close") this.transmit(() => this.emit({ tag: "closed" }));
    if (tag === "disconnect") this.disconnect();
  }

  disconnect() {
    this.#report = () => {};
    this.transmit(() => this.#end());
  }

  reset(failure) {
    this.#end();
    this.#broker.cluster.after(LATENCY_MS, () => this.#report({ tag: "ended", val: [failure, failure] }));
  }

  /** Runs `arrive` at the other end, in order. */
  transmit(arrive) {
    this.#broker.cluster.after(LATENCY_MS, () => {
      if (this.#broker.mode === "silent") this.#held.push(arrive);
      else if (this.#isOpen) arrive();
    });
  }

  resume() {
    for (const arrive of this.#held.splice(0)) if (this.#isOpen) arrive();
  }

  emit(event) {
    this.transmit(() => this.#report(event));
  }

  deliver({ channel, name }, queue, message) {
    const tag = next(this.#delivered, channel);
    const { kind, id, body, redelivered = false } = message;
    if (!queue.isStream) this.#unacknowledged.push({ channel, tag, queue, message });
    this.#emitOn(channel, "delivered", { consumer: name, tag, redelivered, kind, id, headerNames: [], body });
  }

  #emitOn(channel, tag, val) {
    this.emit({ tag: "channel", val: [channel, { tag, val }] });
  }

  #end() {
    this.#isOpen = false;
    this.#broker.connections.delete(this);
    if (this.#broker.queues.get(this.#exclusiveQueue)?.owner === this) this.#broker.queues.delete(this.#exclusiveQueue);
    this.#cancel(() => true);
    this.#requeue(this.#unacknowledged.splice(0));
  }

  #cancel(matches) {
    for (const queue of this.#broker.queues.values())
      queue.consumers = queue.consumers.filter((consumer) => consumer.connection !== this || !matches(consumer));
  }

  #requeue(deliveries) {
    for (const { queue, message } of deliveries.toReversed()) queue.messages.unshift({ ...message, redelivered: true });
    for (const { queue } of deliveries) this.#broker.dispatch(queue);
  }

  #take(matches) {
    const taken = this.#unacknowledged.filter(matches);
    this.#unacknowledged = this.#unacknowledged.filter((delivery) => !matches(delivery));
    return taken;
  }

  #call(channel, { tag, val }) {
    if (tag === "open") this.#closed.delete(channel);
    if (this.#closed.has(channel)) return;
    const { queues } = this.#broker;
    const reply = (queue) =>
      this.#emitOn(channel, "replied", [queue?.messages.length ?? 0, queue?.consumers.length ?? 0]);
    switch (tag) {
      case "publish":
        return this.#publish(channel, val);
      case "ack":
        return this.#take((it) => it.channel === channel && (it.tag === val.tag || (val.multiple && it.tag < val.tag)));
      case "requeue":
        return this.#requeue(this.#take((it) => it.channel === channel && it.tag === val));
      case "declare-queue":
        return this.#declare(channel, val, reply);
      case "check-queue":
        if (queues.has(val)) return reply(queues.get(val));
        this.#closed.add(channel);
        return this.#emitOn(channel, "rejected", [404, `NOT_FOUND - no queue '${val}' in vhost '/'`]);
      case "bind-queue":
        queues.get(val[0]).exchange = val[1];
        return reply();
      case "delete-queue":
        queues.delete(val);
        return reply();
      case "consume":
        reply();
        return this.#consume(channel, val);
      case "cancel":
        this.#cancel((consumer) => consumer.name === val);
        return reply();
      case "close":
        this.#cancel((consumer) => consumer.channel === channel);
        this.#requeue(this.#take((it) => it.channel === channel));
        return reply();
      default:
        return reply();
    }
  }

  #consume(channel, [queueName, name, table]) {
    const queue = this.#broker.queues.get(queueName);
    const offset = argumentOf(table, "x-stream-offset") === "next" ? queue.messages.length : 0;
    queue.consumers.push({ connection: this, channel, name, offset });
    this.#broker.dispatch(queue);
  }

  #declare(channel, [name, table], reply) {
    const { queues } = this.#broker;
    const owner = name === this.#exclusiveQueue ? this : undefined;
    const isSingleActive = argumentOf(table, "x-single-active-consumer");
    const isStream = argumentOf(table, "x-queue-type") === "stream";
    if (!queues.has(name))
      queues.set(name, { name, owner, isSingleActive, isStream, consumers: [], messages: [], delivered: 0 });
    if (queues.get(name).owner === owner) return reply(queues.get(name));
    this.#isOpen = false;
    this.#report({ tag: "channel", val: [channel, { tag: "rejected", val: [405, "RESOURCE_LOCKED"] }] });
    this.#end();
  }

  #publish(channel, message) {
    const [broker, tag] = [this.#broker, next(this.#published, channel)];
    const queues = broker.route(message);
    if (queues.length === 0 && message.mandatory) this.#emitOn(channel, "returned", message.id);
    for (const queue of queues) {
      queue.messages.push({ ...message, expiresMs: broker.cluster.nowMs + Number(message.expiration ?? Infinity) });
      broker.dispatch(queue);
    }
    broker.cluster.after(message.persistent ? SYNC_MS : 0, () =>
      this.#emitOn(channel, "acked", { tag, multiple: false }),
    );
  }
}

function next(counts, channel) {
  return counts.set(channel, (counts.get(channel) ?? 0n) + 1n).get(channel);
}

function argumentOf(table, name) {
  return new Map(table).get(name)?.val;
}
