// Makes the calls of a client on one key take effect in the order in which they were made.

import { DayflyError } from "../base/error.js";
import { isEdgeRuntime } from "../base/platform.js";
import { Deadline } from "../base/time.js";
import { READ } from "./claims.js";

/**
 * @typedef {import("./claims.js").Claim} Claim
 * @typedef {import("../wire/group.js").Group} Group
 */

/**
 * Once a `Map` is in V8's old generation, so is each table that it grows into, and those keep
 * finished calls alive until a full garbage collection. A copy starts in the young generation.
 */
const DELETIONS_PER_MAP = 1000;

/**
 * Consecutive calls on one key that need not wait for each other. A key's first phase runs, and
 * later ones may follow in its group.
 */
class Phase {
  /** @type {Phase | undefined} */
  next;
  /** The number of its unfinished calls. */
  size = 0;
  /** @type {Ticket[] | undefined} Its calls, until it is the first phase. */
  waiting;
  /** @type {Group | undefined} The latest group that its calls have joined. */
  group;
  /** The number of its unfinished calls in that group. */
  grouped = 0;
  /** Whether calls keep arriving while earlier ones wait. */
  isBusy = false;

  /**
   * @param {Claim} claim
   * @param {Phase | undefined} previous
   * @param {number} run Identifies the synchronous run of code that has made its first call.
   */
  constructor({ key, mode }, previous, run) {
    this.key = key;
    this.mode = mode;
    this.previous = previous;
    this.run = run;
    this.isBusy = previous !== undefined && (previous.isBusy || previous.run !== run);
    if (previous) previous.next = this;
  }

  /** Returns whether a new call joins it. None does once it has followed in a group. */
  accepts(/** @type {Claim} */ { mode }) {
    return mode !== undefined && mode === this.mode && !(this.previous && this.group);
  }

  /**
   * Returns the group that its calls may follow in. If the response to a group is lost, a read's
   * retry also sees the later writes. These therefore follow a read only to prevent a backlog.
   */
  get groupAhead() {
    const overtakesRead = this.previous?.mode === READ && this.mode !== READ;
    return overtakesRead && !this.isBusy ? undefined : this.previous?.commonGroup;
  }

  /** Returns the group that holds all of its calls, if there is one. */
  get commonGroup() {
    return this.grouped === this.size ? this.group : undefined;
  }
}

/** The queues of all keys that have unfinished calls. */
export class Order {
  /** @type {Map<string, Phase>} The last phase of each key. */
  #last = new Map();
  #deletions = 0;
  #isEdge = isEdgeRuntime();
  #run = 0;
  #isInRun = false;
  /** The number of unfinished calls that write, or have had to wait. */
  #unfinished = 0;
  /** @type {(() => void)[]} */
  #onIdle = [];

  has(/** @type {string} */ key) {
    return this.#last.size > 0 && this.#last.has(key);
  }

  /** Queues a call. Each key may occur only once. The caller must pass the result to `leave`. */
  enter(/** @type {Claim[]} */ claims) {
    if (!this.#isInRun) Promise.resolve().then(this.#endRun);
    this.#isInRun = true;
    const ticket = new Ticket(claims.map((claim) => this.#phaseFor(claim)));
    if (ticket.delaysIdle) this.#unfinished++;
    return ticket;
  }

  #endRun = () => {
    this.#isInRun = false;
    this.#run++;
    // In an edge runtime, a request may end without finishing its calls, and cannot wake another
    // request. Only calls with no `await` between them are known to belong to one request.
    if (this.#isEdge) this.#last.clear();
  };

  #phaseFor(/** @type {Claim} */ claim) {
    const last = this.#last.get(claim.key);
    if (last?.accepts(claim)) return last;
    const phase = new Phase(claim, last, this.#run);
    this.#last.set(claim.key, phase);
    return phase;
  }

  /** Lets later calls proceed. Leaving twice is harmless. */
  leave(/** @type {Ticket} */ ticket) {
    if (ticket.hasLeft) return;
    if (ticket.delaysIdle && --this.#unfinished === 0) for (const resolve of this.#onIdle.splice(0)) resolve();
    ticket.end();
    for (const phase of ticket.phases) {
      if (ticket.group && ticket.group === phase.group) phase.grouped--;
      if (--phase.size === 0) this.#remove(phase);
    }
  }

  #remove(/** @type {Phase} */ phase) {
    const { key, previous, next } = phase;
    if (previous) previous.next = next;
    if (next) next.previous = previous;
    if (next && !previous) this.#start(next);
    if (next || this.#last.get(key) !== phase) return;
    if (previous) this.#last.set(key, previous);
    else this.#forget(key);
  }

  #forget(/** @type {string} */ key) {
    this.#last.delete(key);
    if (++this.#deletions < DELETIONS_PER_MAP + this.#last.size) return;
    this.#last = new Map(this.#last);
    this.#deletions = 0;
  }

  #start(/** @type {Phase} */ phase) {
    for (const ticket of phase.waiting ?? []) ticket.advance();
    phase.waiting = undefined;
  }

  /** @returns {Promise<void> | undefined} Resolves once all writes and queued reads have finished. */
  whenIdle() {
    return this.#unfinished > 0 ? new Promise((resolve) => this.#onIdle.push(resolve)) : undefined;
  }
}

/** A call's place in the queues of its keys. */
export class Ticket {
  hasLeft = false;
  /** @type {Group | undefined} The latest group that the call has joined. */
  group;
  /** The number of keys on which the call is behind another. */
  #blockers = 0;
  /** @type {{wake: () => void, follow?: (group: Group) => boolean} | undefined} */
  #waiter;

  constructor(/** @type {Phase[]} */ phases) {
    this.phases = phases;
    for (const phase of phases) {
      phase.size++;
      if (!phase.previous) continue;
      this.#blockers++;
      (phase.waiting ??= []).push(this);
    }
    this.delaysIdle = this.isBlocked || phases.some(({ mode }) => mode !== READ);
  }

  end() {
    this.hasLeft = true;
    this.#waiter?.wake();
  }

  get isBlocked() {
    return this.#blockers > 0 && !this.hasLeft;
  }

  /** Notes that the call has reached the front of one queue. */
  advance() {
    if (--this.#blockers === 0) this.#waiter?.wake();
  }

  /**
   * Waits until the earlier calls have finished, or until `follow` has joined their group.
   * @param {number} limitMs
   * @param {AbortSignal | undefined} signal
   * @param {(group: Group) => boolean} [follow] Called if one group holds all the earlier calls.
   */
  async wait(limitMs, signal, follow) {
    for (const { previous } of this.phases) previous?.group?.hurry?.();
    if (!this.isBlocked || this.#follows(follow)) return;
    const deadline = new Deadline(Math.max(1, limitMs), signal);
    try {
      await deadline.wait((resolve) => (this.#waiter = { wake: () => resolve(undefined), follow }));
    } catch (error) {
      if (signal?.aborted) throw error;
      throw new DayflyError("timeout", "an earlier call on the same key did not finish before the deadline");
    } finally {
      this.#waiter = undefined;
      deadline.clear();
    }
  }

  /** Notes that the call has joined a group, and invites the calls behind it. */
  join(/** @type {Group} */ group) {
    if (this.hasLeft) return;
    this.group = group;
    for (const phase of this.phases) {
      phase.grouped = phase.group === group ? phase.grouped + 1 : 1;
      phase.group = group;
    }
    for (const { next, commonGroup } of this.phases) {
      if (next && commonGroup) for (const ticket of next.waiting ?? []) ticket.#invite();
    }
  }

  #invite() {
    const waiter = this.#waiter;
    if (!waiter || !this.isBlocked) return;
    this.#waiter = undefined;
    if (this.#follows(waiter.follow)) waiter.wake();
    else this.#waiter = waiter;
  }

  #follows(/** @type {((group: Group) => boolean) | undefined} */ follow) {
    if (!follow) return false;
    const [group, ...others] = this.phases.flatMap((phase) => (phase.previous ? [phase.groupAhead] : []));
    return group !== undefined && others.every((other) => other === group) && follow(group);
  }
}
