// Serves the timeouts of all calls with one timer, since nearly every call ends long before that.

import { startTimer, steadyMs } from "./real-time.js";

/** @type {Set<{at: number, expire: () => void}>} */
const deadlines = new Set();
let timerAt = Infinity;
let cancelTimer = () => {};

/**
 * Calls `expire` after `ms`, and returns a function that cancels that.
 * @param {() => void} expire
 * @param {number} ms
 */
export function startDeadline(expire, ms) {
  const deadline = { at: steadyMs() + ms, expire };
  deadlines.add(deadline);
  if (deadline.at < timerAt) setTimer(deadline.at);
  return () => {
    // A timer without a deadline would keep the process alive.
    if (deadlines.delete(deadline) && deadlines.size === 0) setTimer(Infinity);
  };
}

function setTimer(/** @type {number} */ at) {
  cancelTimer();
  timerAt = at;
  cancelTimer = at === Infinity ? () => {} : startTimer(expireDue, Math.max(1, Math.ceil(at - steadyMs())));
}

function expireDue() {
  const now = steadyMs();
  const due = [...deadlines].filter(({ at }) => at <= now).sort((one, other) => one.at - other.at);
  for (const deadline of due) deadlines.delete(deadline);
  setTimer([...deadlines].reduce((earliest, { at }) => Math.min(earliest, at), Infinity));
  for (const { expire } of due) expire();
}
