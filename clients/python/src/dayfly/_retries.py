"""Retries and failover: when to resend a request, and to which URL.

The JavaScript client has the same rules. `tests/fixtures/retries.json` specifies them.
"""

import math
import random
import time
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from ._cluster import Failure, Request, Success, Window
from ._effects import Plan, Sleep
from ._errors import DayflyError, Refused, Unavailable
from ._failures import final_error, session_lost
from ._groups import FRESH, is_groupable
from ._keys import KEY, RETRY
from ._loss import Finding
from ._order import EarlyEnd, Turn
from ._session import decode
from ._waiver import Waiver

if TYPE_CHECKING:
    from ._requester import Requester

# Long waits are split into polls of this length, so that a frozen replica is detected and no proxy
# times out.
_POLL_SECONDS = 10
# How long a replica may wait for the session's writes before the client checks for a loss.
_SESSION_WAIT_SECONDS = 1
# How long a read waits for earlier writes before each check for an outage.
_OUTAGE_PAUSE_SECONDS = 1
# The limit of that check, during which the read cannot take its turn.
_OUTAGE_CHECK_SECONDS = 1.5
# With several URLs, the share of its deadline after which an urgent request tries the next one.
_URGENT_ATTEMPT_SHARE = 0.7
# How much longer an urgent request may wait at a responsive replica for a slow broker.
_SLOW_BROKER_SECONDS = 11
# An attempt needs this much of a function's remaining time.
_LAST_ATTEMPT_SECONDS = 0.5
# An attempt that the deadline cuts short leaves a write in doubt, so none starts with less time left.
_SHORTEST_ATTEMPT_SECONDS = 0.005
_SHORTEST_URGENT_ATTEMPT_SECONDS = 0.1
# How often a call repeats an unconfirmed write at the same replica before it fails over.
_STAYS_MAX = 2
_BACKOFF_SECONDS_FIRST = 0.1
_BACKOFF_SECONDS_MAX = 2
# An urgent request must notice within its deadline that a restart has finished.
_URGENT_BACKOFF_SECONDS_MAX = 0.2
# Starts the message with which a replica rejects a request that must fail in an outage.
_BROKER_AWAY = "503 no_replica: the broker cannot be reached"
_MAY_BE_OUTDATED = "503 no_replica: this replica may lack recent writes"
_NOT_FRESH = f"the server did not confirm a fresh read: make its proxy pass on the header {FRESH}"


@dataclass
class _Attempt:
    # The index of its URL.
    index: int
    # The session token that it carries.
    after: str
    # The seconds for which the replica may delay its response, and the client's timeout.
    wait: int
    limit: float


class Retries:
    """Sends one request until it succeeds or its deadline has passed."""

    def __init__(self, requester: "Requester", request: Request, poll_seconds: float | None = None) -> None:
        cluster = self._cluster = requester.cluster
        self._request, self._session, self._losses = request, requester.session, requester.losses
        self._is_lenient, self._is_poll = requester.is_lenient, poll_seconds is not None
        self._fresh = requester.fresh if requester.fresh and request.may_be_fresh else False
        deadline = cluster.urgent_deadline if request.is_urgent else cluster.deadline
        self._seconds = deadline if poll_seconds is None else poll_seconds
        self._began = time.monotonic()
        # The deadline of the call, and that of the function that serves it.
        self._end, self._function_end = self._began + self._seconds, math.inf
        # The index of the URL of the next attempt.
        self._index = 0
        # How often the call has moved on to the next URL, and how often it has stayed instead.
        self._moves = self._stays = 0
        # The index of the URL that has applied the write without confirming it.
        self._applied_at: int | None = None
        self._failures: dict[str, Failure] = {}
        # What the last check for lost writes has found.
        self._finding = Finding.UNKNOWN
        self._waiver = Waiver()
        # The URLs that have held a best-effort read. Holding it again would only waste time.
        self._held: set[int] = set()

    def await_turn(self, may_share: bool = True) -> Plan[Success | None]:
        """Waits for the earlier calls on the request's keys. The wait counts against the deadline.

        If an outage holds up the earlier writes, a read is sent anyway. Returns its response.
        """
        request = self._request
        if not request.claims:
            return None
        may_share &= self._may_group() and is_groupable(request.path)
        pause = _OUTAGE_PAUSE_SECONDS if request.is_data_read and self._fresh is not True else math.inf
        while True:
            try:
                end = yield Turn(
                    self._session, request.claims, self._left() - self._shortest_attempt(), may_share, pause
                )
            except TimeoutError:
                message = "earlier calls on the same key did not finish in time, so nothing was sent"
                raise Unavailable(message) from None
            request.is_following = end is EarlyEnd.INVITED
            if end is not EarlyEnd.PAUSED:
                return None
            if response := (yield from self._read_in_outage()):
                return response

    def _read_in_outage(self) -> Plan[Success | None]:
        """A best-effort read is not fresh only if the replica lacks the broker or the combiner."""
        cluster, attempt = self._cluster, self._next_attempt()
        headers = _waiting(self._request, attempt.after, 0) | {FRESH: "best-effort"}
        limit = min(attempt.limit, _OUTAGE_CHECK_SECONDS)
        outcome = yield from cluster.attempt(cluster.preferred, replace(self._request), headers, limit)
        return outcome if isinstance(outcome, Success) and outcome.headers.get(FRESH) == "false" else None

    def run(self) -> Plan[Success]:
        cluster, request = self._cluster, self._request
        if request.is_urgent and cluster.outages.is_known:
            yield from self._fail_unless_recovered()
        self._index = cluster.preferred
        request.window = Window(self._end - self._shortest_attempt(), self._end)
        request.group_session = self._session if self._may_group() else None
        while True:
            attempt = self._next_attempt()
            outcome = yield from self._send(attempt)
            is_last = isinstance(outcome, Failure) and (yield from self._is_broker_slow(attempt, outcome))
            if is_last:
                outcome = yield from self._wait_for_broker(attempt)
            if isinstance(outcome, Success):
                return self._succeed(attempt, outcome)
            self._note_failure(attempt, outcome)
            is_changed = self._drop_unsupported_option(outcome)
            if not (is_changed or (yield from self._prepare_retry(attempt, outcome, is_last))):
                raise self._error(attempt)
            if request.is_following and (response := (yield from self._return_to_queue(attempt, outcome))):
                return response

    def _return_to_queue(self, attempt: _Attempt, failure: Failure) -> Plan[Success | None]:
        """Waits again after following earlier calls. It may follow again only if it was not run."""
        try:
            response = yield from self.await_turn(failure.was_queued)
        except Unavailable:
            raise self._error(attempt) from None
        if failure.was_queued:
            self._index, self._request.group_session = self._cluster.preferred, self._session
        return response

    def _fail_unless_recovered(self) -> Plan[None]:
        outages = self._cluster.outages
        if not (yield from outages.has_ended(self._cluster.is_running)):
            raise Unavailable(f"no replica is responding, so nothing was sent ({outages.message})")

    def _may_group(self) -> bool:
        request = self._request
        is_special = self._is_poll or request.is_stream or request.base or "if-none-match" in request.headers
        return self._cluster.grouping and not is_special

    def _left(self) -> float:
        return self._end - time.monotonic()

    def _shortest_attempt(self) -> float:
        seconds = _SHORTEST_URGENT_ATTEMPT_SECONDS if self._request.is_urgent else _SHORTEST_ATTEMPT_SECONDS
        return min(seconds, self._seconds / 2)

    def _next_attempt(self) -> _Attempt:
        request = self._request
        if self._index in self._held:
            request.headers.pop(FRESH, None)
        elif self._fresh:
            request.headers[FRESH] = "true" if self._fresh is True else self._fresh
        # Another call may have removed lost writes from the session meanwhile.
        after = self._session._token(self._is_lenient)
        wait, limit = self._limits()
        if after and self._finding is not Finding.PRESENT and not request.hold:
            wait = min(wait, _SESSION_WAIT_SECONDS)
        return _Attempt(self._index, after, wait, limit)

    def _limits(self) -> tuple[int, float]:
        """Returns how long the replica may delay its response, and the client's timeout (seconds)."""
        cluster, request, left = self._cluster, self._request, max(self._left(), 0.001)
        if request.is_stream:
            return 0, cluster.silence
        if request.hold:
            return request.hold, max(cluster.silence, request.hold + 1)
        if request.hold == 0:
            return 0, cluster.timeout
        if self._is_poll:
            wait = int(min(left, _POLL_SECONDS))
            return wait, wait + cluster.timeout
        limit = min(left, cluster.timeout)
        if request.is_urgent and len(cluster.urls) > 1:
            limit = min(limit, cluster.urgent_deadline * _URGENT_ATTEMPT_SHARE)
        # Half of the limit, to distinguish a waiting replica from a frozen one; but a second if it fits.
        return min(max(int(limit / 2), 1 if limit > 1.2 else 0), _POLL_SECONDS), limit

    def _send(self, attempt: _Attempt) -> Plan[Success | Failure]:
        request = self._request
        if request.is_stream and attempt.after:
            # A replica that lacks the session's writes would open the stream and stay silent.
            failure = yield from self._losses.probe(attempt.index, attempt.after, self._cluster.timeout)
            if failure and failure.is_transient:
                return failure
        headers = _waiting(request, attempt.after, attempt.wait)
        outcome = yield from self._cluster.attempt(attempt.index, request, headers, attempt.limit)
        is_outdated = isinstance(outcome, Success) and outcome.headers.get(FRESH) == "false"
        if is_outdated and request.outage == "fail" and not request.is_write:
            return Failure(_MAY_BE_OUTDATED, 503, "no_replica")
        return outcome

    def _is_broker_slow(self, attempt: _Attempt, failure: Failure) -> Plan[bool]:
        """Returns whether an urgent request has used up its default deadline at a running replica."""
        request = self._request
        waits_for_broker = request.is_urgent and (request.outage or request.headers.get(FRESH) == "best-effort")
        has_timed_out = failure.is_timeout and self._left() <= _SHORTEST_URGENT_ATTEMPT_SECONDS
        if not (has_timed_out and waits_for_broker and self._cluster.awaits_slow_broker and self._may_repeat()):
            return False
        return (yield from self._cluster.is_running(attempt.index))

    def _wait_for_broker(self, attempt: _Attempt) -> Plan[Success | Failure]:
        """Makes one long attempt. The replica responds as soon as the broker does, or turns out to be down."""
        mark_retry(self._request)
        attempt.limit, self._request.window = _SLOW_BROKER_SECONDS, None
        return self._send(attempt)

    def _may_repeat(self) -> bool:
        return not self._request.in_doubt or KEY in self._request.headers

    def _succeed(self, attempt: _Attempt, success: Success) -> Success:
        if self._fresh is True and FRESH not in success.headers:
            raise Refused(_NOT_FRESH, None, "needs_upgrade")
        self._cluster.preferred = attempt.index
        self._losses.dismiss(attempt.after)
        return success

    def _note_failure(self, attempt: _Attempt, failure: Failure) -> None:
        request, url, now = self._request, self._cluster.urls[attempt.index], time.monotonic()
        left_ms = failure.headers.get("dayfly-time-left-ms", "")
        if left_ms.isdecimal() and request.hold is None and not request.is_stream:
            self._function_end = now + int(left_ms) / 1000
        if request.hold:
            # The deadline of a watch starts when its connection fails.
            request.hold, self._end = 0, now + self._cluster.deadline
        # A watch reconnects just as its token expires, when the callback may return the old one.
        failure.is_transient |= request.is_resumed and failure.status == 401 and callable(self._cluster.token)
        if not (failure.is_transient and self._may_repeat()):
            self._failures = {url: failure}
        # If the deadline cut this attempt short, keep the previous, more informative failure.
        elif failure.status or url not in self._failures or (now < self._end and not failure.was_queued):
            self._failures.pop(url, None)
            self._failures[url] = failure

    def _drop_unsupported_option(self, failure: Failure) -> bool:
        """Returns whether the request now lacks something that the server has rejected."""
        request = self._request
        if request.in_doubt or not (failure.code == "confirm_forbidden" and request.is_urgent and request.confirm):
            return False
        request.confirm, request.outage = None, request.outage and "fail"
        self._failures.clear()
        return True

    def _prepare_retry(self, attempt: _Attempt, failure: Failure, is_last: bool) -> Plan[bool]:
        """Chooses the next URL, and waits if necessary. Returns whether another attempt follows."""
        is_final = "dayfly-final" in failure.headers
        if is_final and failure.code == "not_yet" and attempt.after:
            self._session._discard([attempt.after])
            raise session_lost(self._request)
        if is_final or not failure.is_transient:
            return False
        if failure.was_queued:
            self._index = self._cluster.preferred
            return not is_last and self._left() > self._shortest_attempt()
        if is_last or not self._may_repeat():
            self._cluster.leave(attempt.index)
            return False
        if self._request.in_doubt:
            mark_retry(self._request)
        may_waive = self._record_lag(attempt, failure)
        if (yield from self._finish_round(may_waive)):
            return True
        yield from self._examine_session(attempt, failure, may_waive)
        if self._stays_at_replica(attempt, failure):
            return (yield from self._pause(self._stays))
        return (yield from self._move_on(attempt, failure))

    def _record_lag(self, attempt: _Attempt, failure: Failure) -> bool:
        """Returns whether there is time to find out if the call may proceed without the session's writes."""
        # A fresh read ignores `prefer: wait`.
        has_waited = attempt.wait > 0 and FRESH not in self._request.headers
        if self._fresh == "best-effort" and failure.code == "not_yet":
            self._held.add(attempt.index)
            has_waited |= time.monotonic() - self._began >= 1
        if not self._is_waivable(attempt):
            return False
        self._waiver.record(attempt.index, attempt.after, failure.code, has_waited)
        return self._waiver.fits_in(self._left())

    def _is_waivable(self, attempt: _Attempt) -> bool:
        return bool(attempt.after) and self._is_lenient and self._cluster.loss_timeout is not None

    def _finish_round(self, may_waive: bool) -> Plan[bool]:
        """Once each URL has been tried, returns whether the call stops waiting for the session's writes."""
        if self._waiver.attempts != len(self._cluster.urls):
            return False
        evidence, self._waiver = self._waiver, Waiver()
        if not (may_waive and (yield from evidence.is_justified(self._losses, self._end))):
            return False
        self._session._waive(evidence.token)
        self._index = evidence.lagging[0]
        return True

    def _examine_session(self, attempt: _Attempt, failure: Failure, may_waive: bool) -> Plan[None]:
        """Finds out whether the session's writes are missing, and raises if they are lost."""
        may_waive_later = self._is_waivable(attempt) and self._held and Waiver().fits_in(self._seconds)
        if not attempt.after or failure.code != "not_yet" or may_waive or may_waive_later:
            if self._finding is Finding.PRESENT:
                self._finding = Finding.UNKNOWN
            return
        # A long poll may overrun its end by the timeout, and so may its last check.
        end = self._end + (self._cluster.timeout if self._is_poll else 0)
        found = yield from self._losses.check(self._session, attempt.after, attempt.index, end)
        if found is Finding.LOST:
            raise session_lost(self._request)
        if found is not Finding.UNKNOWN:
            self._finding = found

    def _stays_at_replica(self, attempt: _Attempt, failure: Failure) -> bool:
        """Decides whether to repeat a write at the replica that has applied it without the broker.

        Any other replica would apply it again, and the duplicate would have to be undone later. But
        this replica may be cut off, so half of the deadline is kept for the others.
        """
        if failure.code == "unconfirmed":
            self._applied_at = attempt.index
        has_write = attempt.index == self._applied_at and failure.code in ("unconfirmed", "not_yet")
        may_stay = self._stays < _STAYS_MAX and self._left() > self._seconds / 2
        if not (has_write and may_stay and len(self._cluster.urls) > 1):
            return False
        self._stays += 1
        return True

    def _move_on(self, attempt: _Attempt, failure: Failure) -> Plan[bool]:
        """Fails over, and backs off after each round of the URLs. Returns whether another attempt follows."""
        request = self._request
        self._index = self._cluster.leave(attempt.index)
        self._moves += 1
        rounds, within_round = divmod(self._moves, len(self._cluster.urls))
        is_outage = request.outage == "fail" and failure.message.startswith(_BROKER_AWAY)
        if request.is_urgent and (failure.code == "busy" or is_outage) and rounds:
            return False
        # One frozen replica can use up the deadline of a stream or long poll, so try every URL at
        # least once.
        if not rounds and (request.is_stream or request.hold is not None or self._is_poll):
            return True
        return (yield from self._pause(0 if within_round else rounds))

    def _pause(self, rounds: int) -> Plan[bool]:
        """Backs off unless `rounds` is 0. Returns whether there is time for another attempt."""
        longest = _URGENT_BACKOFF_SECONDS_MAX if self._request.is_urgent else math.inf
        seconds = min(backoff(rounds).seconds, longest, max(self._left(), 0)) if rounds else 0
        if time.monotonic() + seconds + _LAST_ATTEMPT_SECONDS > self._function_end:
            return False
        if rounds:
            yield Sleep(seconds)
        return self._left() >= self._shortest_attempt()

    def _error(self, attempt: _Attempt) -> DayflyError:
        # `not_yet` is also the response to `until` and to `observed`.
        is_ahead = self._finding is Finding.MISSING or (self._finding is Finding.UNKNOWN and not self._is_poll)
        return final_error(self._request, self._failures, bool(attempt.after), is_ahead)


def mark_retry(request: Request) -> None:
    """Marks a retry, so that replicas look for the earlier attempt, and keep the key for longer."""
    if KEY in request.headers:
        request.headers[RETRY] = "true"


def _waiting(request: Request, after: str, wait: int) -> dict[str, str]:
    confirm = request.confirm and f"confirm={request.confirm}"
    outage = request.outage and f"outage={request.outage}"
    preferences = [confirm, outage, f"wait={wait}" if wait else None]
    prefer = ", ".join(filter(None, preferences))
    headers = {"prefer": prefer} if prefer else {}
    if after:
        headers["dayfly-after"] = after
        # This client cannot merge a session token in an unknown format, so the replica does it.
        if request.is_write and decode(after) is None:
            headers["dayfly-context"] = after
    return headers


def backoff(rounds: int) -> Sleep:
    # Bounding the exponent keeps a watch that fails for days from overflowing it.
    longest = min(_BACKOFF_SECONDS_FIRST * 2 ** min(rounds - 1, 16), _BACKOFF_SECONDS_MAX)
    return Sleep(random.uniform(0.5, 1) * longest)
