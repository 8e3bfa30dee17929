// Serves the timeouts of all calls with one timer, since nearly every call ends long before that.

import { startTimer, steadyMs } from "./real-time.js";

/**
 * V8 moves the objects of a literal, and the tables of a `Set`, to its old generation. They would
 * then keep finished calls alive until a full garbage collection, so this is a class in an array.
 */
class PendingDeadline {
  index = deadlines.length;

  constructor(/** @type {number} */ at, /** @type {() => void} */ expire) {
    this.at = at;
    this.expire = expire;
  }
}

/** @type {PendingDeadline[]} In no order. */
const deadlines = [];
let timerAt = Infinity;
let cancelTimer = () => {};

/**
 * Calls `expire` after `ms`, and returns a function that cancels that.
 * @param {() => void} expire
 * @param {number} ms
 */
export function startDeadline(expire, ms) {
  const deadline = new PendingDeadline(steadyMs() + ms, expire);
  deadlines.push(deadline);
  if (deadline.at < timerAt) setTimer(deadline.at);
  return () => {
    // A timer without a deadline would keep the process alive.
    if (remove(deadline) && deadlines.length === 0) setTimer(Infinity);
  };
}

/** Returns whether the deadline was pending. */
function remove(/** @type {PendingDeadline} */ deadline) {
  if (deadlines[deadline.index] !== deadline) return false;
  const last = /** @type {PendingDeadline} */ (deadlines.pop());
  last.index = deadline.index;
  if (last !== deadline) deadlines[last.index] = last;
  return true;
}

function setTimer(/** @type {number} */ at) {
  cancelTimer();
  timerAt = at;
  cancelTimer = at === Infinity ? () => {} : startTimer(expireDue, Math.max(1, Math.ceil(at - steadyMs())));
}

function expireDue() {
  const now = steadyMs();
  const due = deadlines.filter(({ at }) => at <= now).sort((one, other) => one.at - other.at);
  for (const deadline of due) remove(deadline);
  setTimer(deadlines.reduce((earliest, { at }) => Math.min(earliest, at), Infinity));
  for (const { expire } of due) expire();
}
