"""Retries and failover: when to resend a request, to which URL, and which error to raise."""

import itertools
import math
import random
import re
import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Generic, get_args
from urllib.parse import unquote

from ._cluster import Cluster, Failure, Request, Success
from ._drivers import Plan, Sleep, T
from ._errors import DayflyError, NotReached, OutcomeUnknown, Refused, SessionAhead, SessionLost, Unavailable
from ._keys import SEQUENCED
from ._loss import Finding, LossDetector
from ._session import Session, decode
from ._values import Confirmation, Fresh, Reading, RequestOptions, check_fresh, to_json
from ._waiver import Waiver

if TYPE_CHECKING:
    from ._feeds import Feed

FRESH = "dayfly-fresh"
_KEY = "idempotency-key"
_RETRY = "dayfly-retry"
# Long waits are split into polls of this length, so that a frozen replica is detected and no proxy
# times out.
_POLL_SECONDS = 10
# How long a replica may wait for the session's writes before the client checks for a loss.
_SESSION_WAIT_SECONDS = 1
# With several URLs, the share of its deadline after which an urgent request tries the next one.
_URGENT_ATTEMPT_SHARE = 0.7
# How much longer an urgent request may wait at a responsive replica for a slow broker.
_SLOW_BROKER_SECONDS = 11
# An attempt needs this much of a function's remaining time.
_LAST_ATTEMPT_SECONDS = 0.5
# An urgent request must notice within its deadline that a restart has finished.
_URGENT_BACKOFF_SECONDS_MAX = 0.2
# Starts the message with which a replica rejects a write that must fail in an outage.
_BROKER_AWAY = "503 no_replica: the broker cannot be reached"
_NOT_FRESH = 'this server is too old for fresh reads: upgrade it, or use fresh="best-effort"'
_LOST = "earlier writes of this session appear to be lost, and the session no longer waits for them"


@dataclass
class Requester:
    """Sends the requests of one session."""

    cluster: Cluster
    session: Session
    losses: LossDetector
    fresh: Fresh = False
    # Whether requests wait only once for the session's missing writes.
    is_lenient: bool = False
    feeds: "set[Feed]" = field(default_factory=set, init=False, repr=False)

    def with_fresh(self, fresh: Fresh | None) -> "Requester":
        if fresh is None or fresh is self.fresh:
            return self
        check_fresh(fresh)
        return replace(self, fresh=fresh)

    def lenient(self) -> "Requester":
        """Returns a requester with its own session, which waits only once for missing writes.

        A web process serves many visitors. If a server restart loses one visitor's write, the
        requests of the others must not fail.
        """
        return replace(self, session=Session(), is_lenient=True)

    def write(self, request: Request, options: RequestOptions) -> Plan[Success]:
        if unknown := options.keys() - RequestOptions.__annotations__.keys():
            raise TypeError(f"unknown option: {', '.join(sorted(unknown))}")
        request.is_write, request.confirm = True, options.get("confirm")
        if request.confirm not in (None, *get_args(Confirmation)):
            raise ValueError(f"confirm must be one of {', '.join(get_args(Confirmation))}, not {request.confirm!r}")
        if "observed" in options:
            observed = options["observed"]
            context = observed.context if isinstance(observed, Reading) else observed
            if not isinstance(context, str):
                raise ValueError("observed must be a result of read() that has a context; nothing was removed")
            request.headers["dayfly-observed"] = context
        own = self.cluster.keys.take() if self.cluster.idempotency and "idempotency_key" not in options else None
        key = own.text if own else options.get("idempotency_key")
        if key is not None:
            request.headers[_KEY] = key
        if not own and request.headers.get(_KEY, "").startswith(SEQUENCED):
            # The caller may be retrying a write with the key from an earlier error.
            _mark_retry(request)
        try:
            # Never drop a caller-supplied key: the caller may retry the call with it.
            response = yield from self._send_write(request, may_drop_key="idempotency_key" not in options)
            self.session._join(response.headers.get("dayfly-context"), response.headers.get("dayfly-replica"))
        except Exception as error:
            # This includes errors of the caller's token callback, event hooks and transport.
            if request.in_doubt and not isinstance(error, OutcomeUnknown):
                raise _unknown(request, repr(error)) from error
            raise
        finally:
            self._report_write(request)
        if own and _RETRY not in request.headers:
            self.cluster.keys.release(own)
        return response

    def _report_write(self, request: Request) -> None:
        for observe, prefix in list(self.cluster.write_observers.items()):
            if prefix in unquote(request.path) or to_json(prefix)[1:-1] in (request.body or ""):
                observe()

    def _send_write(self, request: Request, may_drop_key: bool) -> Plan[Success]:
        while True:
            try:
                return (yield from self.send(request))
            except Refused as rejection:
                if rejection.code == "needs_upgrade" and _KEY in request.headers and may_drop_key:
                    del request.headers[_KEY]
                elif rejection.code == "confirm_forbidden" and request.is_urgent and request.confirm:
                    request.confirm, request.outage = None, request.outage and "fail"
                else:
                    raise

    def until(self, path: str, bound: object, seconds: float) -> Plan[Success]:
        try:
            return (yield from self.send(Request("GET", path, {"until": to_json(bound)}), seconds))
        except Unavailable as error:
            if error.code != "not_yet" or isinstance(error, SessionAhead):
                raise
        raise NotReached(f"the value did not reach {bound!r} within {seconds} s", 503, "not_yet")

    def watch(self, request: Request, convert: Callable[[dict[str, Any]], T]) -> "Watched[T]":
        return Watched(self, request, convert)

    def send(self, request: Request, poll_seconds: float | None = None) -> Plan[Success]:
        """Tries the URLs in turn until the deadline. With `poll_seconds`, long-polls for that time."""
        cluster = self.cluster
        if (
            request.is_urgent
            and cluster.outages.is_known
            and not (yield from cluster.outages.has_ended(cluster.is_running))
        ):
            raise Unavailable(f"no replica is responding, so nothing was sent ({cluster.outages.message})")
        deadline = cluster.urgent_deadline if request.is_urgent else cluster.deadline
        end = time.monotonic() + (deadline if poll_seconds is None else poll_seconds)
        # A long poll may overrun its end by the timeout, and so may its last check.
        check_end = end if poll_seconds is None else end + cluster.timeout
        is_plain = poll_seconds is None and not request.is_stream and "if-none-match" not in request.headers
        request.group_session = self.session if cluster.grouping and is_plain and not request.base else None
        failures: dict[str, Failure] = {}
        index, applied_at, finding = cluster.preferred, None, Finding.UNKNOWN
        fresh, waiver = self.fresh if self.fresh and request.is_data_read else False, Waiver()
        # The URLs that have held a best-effort read. Holding it again would only waste time.
        held: set[int] = set()
        # When a function must stop retrying.
        last_attempt_at = math.inf
        began, has_time_to_waive = time.monotonic(), waiver.fits_before(end)
        for count in itertools.count(1):
            if index in held:
                request.headers.pop(FRESH, None)
            elif fresh:
                request.headers[FRESH] = "true" if fresh is True else fresh
            # Another call may have removed lost writes from the session meanwhile.
            after = self.session._unwaived() if self.is_lenient else self.session.export()
            wait, limit = self._limits(request, max(end - time.monotonic(), 0.001), poll_seconds is not None)
            if after and finding is not Finding.PRESENT and not request.hold:
                wait = min(wait, _SESSION_WAIT_SECONDS)
            outcome = yield from self._attempt(index, request, after, wait, limit)
            if time.monotonic() >= end - 0.1 and (yield from self._is_broker_slow(index, request, outcome)):
                _mark_retry(request)
                outcome = yield from self._attempt(index, request, after, wait, _SLOW_BROKER_SECONDS)
                last_attempt_at = 0
            if isinstance(outcome, Success):
                if fresh is True and FRESH not in outcome.headers:
                    raise Refused(_NOT_FRESH, None, "needs_upgrade")
                cluster.preferred = index
                self.losses.dismiss(after)
                return outcome
            url = cluster.urls[index]
            if outcome.time_left is not None and request.hold is None and not request.is_stream:
                last_attempt_at = time.monotonic() + outcome.time_left - _LAST_ATTEMPT_SECONDS
            if request.hold:
                # The deadline of a watch starts when its connection fails.
                request.hold = 0
                end = check_end = time.monotonic() + cluster.deadline
            # A watch reconnects just as its token expires, when the callback may return the old one.
            outcome.is_transient |= request.is_resumed and outcome.status == 401 and callable(cluster.token)
            if not outcome.is_transient or (request.in_doubt and _KEY not in request.headers):
                if outcome.is_transient:
                    cluster.leave(index)
                failures = {url: outcome}
                break
            if request.in_doubt:
                _mark_retry(request)
            # A fresh read ignores `prefer: wait`.
            has_waited, may_waive, will_waive = wait > 0 and FRESH not in request.headers, False, False
            if fresh == "best-effort" and outcome.code == "not_yet":
                held.add(index)
                has_waited |= time.monotonic() - began >= 1
            if after and self.is_lenient and cluster.loss_timeout is not None:
                waiver.record(index, after, outcome.code, has_waited)
                may_waive, will_waive = waiver.fits_before(end), bool(held) and has_time_to_waive
            if waiver.attempts == len(cluster.urls):
                evidence, waiver = waiver, Waiver()
                if may_waive and (yield from evidence.is_justified(self.losses, end)):
                    self.session._waive(evidence.token)
                    index = evidence.lagging[0]
                    continue
            if after and outcome.code == "not_yet" and not may_waive and not will_waive:
                found = yield from self.losses.check(self.session, after, index, check_end)
                if found is Finding.LOST:
                    raise _lost(request)
                finding = finding if found is Finding.UNKNOWN else found
            elif finding is Finding.PRESENT:
                finding = Finding.UNKNOWN
            # If the deadline cut this attempt short, keep the previous, more informative failure.
            if outcome.status or url not in failures or time.monotonic() < end:
                failures[url] = outcome
            # Stay with a replica that applied the write but could not reach the broker. Any other
            # replica would apply it again, and the duplicate would have to be undone later.
            if outcome.code == "unconfirmed":
                applied_at = index
            elif (index, outcome.code) != (applied_at, "not_yet"):
                index = cluster.leave(index)
            rounds, within_round = divmod(count, len(cluster.urls))
            is_outage = request.outage == "fail" and outcome.message.startswith(_BROKER_AWAY)
            if request.is_urgent and (outcome.code == "busy" or is_outage) and rounds:
                break
            longest = min(
                max(end - time.monotonic(), 0), _URGENT_BACKOFF_SECONDS_MAX if request.is_urgent else math.inf
            )
            pause = 0 if within_round else min(backoff(rounds).seconds, longest)
            if time.monotonic() + pause > last_attempt_at:
                break
            if not within_round:
                yield Sleep(pause)
            # One frozen replica can use up the deadline of a stream or long poll, so try every URL
            # at least once.
            owes_turns = (request.is_stream or request.hold is not None or poll_seconds is not None) and not rounds
            if time.monotonic() >= end and not owes_turns:
                break
        # `not_yet` is also the response to `until` and to `observed`.
        is_ahead = finding is Finding.MISSING or (finding is Finding.UNKNOWN and poll_seconds is None)
        raise _error(request, failures, bool(after), is_ahead)

    def _is_broker_slow(self, index: int, request: Request, outcome: Success | Failure) -> Plan[bool]:
        """Returns whether an urgent request has timed out at a replica that is running.

        That replica responds as soon as the broker does, or turns out to be down.
        """
        waits_for_broker = request.is_urgent and (request.outage or request.headers.get(FRESH) == "best-effort")
        may_repeat = self.cluster.awaits_slow_broker and (not request.in_doubt or _KEY in request.headers)
        if not (isinstance(outcome, Failure) and outcome.is_timeout and waits_for_broker and may_repeat):
            return False
        return (yield from self.cluster.is_running(index))

    def _attempt(self, index: int, request: Request, after: str, wait: int, limit: float) -> Plan[Success | Failure]:
        if request.is_stream and after:
            # A replica that lacks the session's writes would open the stream and stay silent.
            failure = yield from self.losses.probe(index, after, self.cluster.timeout)
            if failure and failure.is_transient:
                return failure
        return (yield from self.cluster.attempt(index, request, _waiting(request, after, wait), limit))

    def _limits(self, request: Request, left: float, is_poll: bool) -> tuple[int, float]:
        """Returns how long the replica may delay its response, and the client's timeout (seconds)."""
        if request.is_stream:
            return 0, self.cluster.silence
        if request.hold:
            return request.hold, max(self.cluster.silence, request.hold + 1)
        if request.hold == 0:
            return 0, self.cluster.timeout
        if is_poll:
            wait = int(min(left, _POLL_SECONDS))
            return wait, wait + self.cluster.timeout
        limit = min(left, self.cluster.timeout)
        if request.is_urgent and len(self.cluster.urls) > 1:
            limit = min(limit, self.cluster.urgent_deadline * _URGENT_ATTEMPT_SHARE)
        # Half of the limit, to distinguish a waiting replica from a frozen one; but a second if it fits.
        return min(max(int(limit / 2), 1 if limit > 1.2 else 0), _POLL_SECONDS), limit


@dataclass
class Watched(Generic[T]):
    """A read to watch. A `stream` method returns it in place of a plan."""

    requester: Requester
    request: Request
    convert: Callable[[dict[str, Any]], T]


def _mark_retry(request: Request) -> None:
    """Marks a retry, so that replicas look for the earlier attempt, and keep the key for longer."""
    if _KEY in request.headers:
        request.headers[_RETRY] = "true"


def _waiting(request: Request, after: str, wait: int) -> dict[str, str]:
    confirm = request.confirm and f"confirm={request.confirm}"
    outage = request.outage and f"outage={request.outage}"
    preferences = [request.headers.get("prefer"), confirm, outage, f"wait={wait}" if wait else None]
    prefer = ", ".join(filter(None, preferences))
    headers = {"prefer": prefer} if prefer else {}
    if after:
        headers["dayfly-after"] = after
        # This client cannot merge a session token in an unknown format, so the replica does it.
        if request.is_write and decode(after) is None:
            headers["dayfly-context"] = after
    return headers


def backoff(rounds: int) -> Sleep:
    return Sleep(random.uniform(0.5, 1) * 2 ** min(rounds, 5) / 32)


def _unknown(request: Request, cause: str, status: int | None = None, code: str | None = None) -> OutcomeUnknown:
    error = OutcomeUnknown(f"the write may or may not have been applied ({cause})", status, code)
    error.idempotency_key = request.headers.get(_KEY)
    return error


def _lost(request: Request) -> DayflyError:
    if request.in_doubt:
        return _unknown(request, _LOST, 503, "session_lost")
    return SessionLost(f"{_LOST}; this call was not applied and can be repeated", 503, "session_lost")


def _error(request: Request, failures: dict[str, Failure], has_session: bool, is_ahead: bool) -> DayflyError:
    chief = max(failures.values(), key=lambda failure: (failure.code == "not_yet", failure.status is not None))
    details = "; ".join(f"{url}: {failure.message}" for url, failure in failures.items())
    # A rejection does not rule out that an earlier attempt without a response was applied.
    if request.in_doubt:
        # What a rejected retry says about itself is not true of the call.
        details = re.sub("(;|, so) nothing was applied", "", details)
        return _unknown(request, details, chief.status, chief.code)
    if not chief.is_transient:
        hint = "; client.session.reset() clears a bad session" if has_session and chief.code == "bad_context" else ""
        return Refused(chief.message + hint, chief.status, chief.code)
    if has_session and is_ahead and chief.code == "not_yet":
        hint = "try again, or call client.session.reset() to stop waiting for them"
        return SessionAhead(f"no replica has this session's writes yet: {hint} ({details})", chief.status, chief.code)
    return Unavailable(f"no replica served the request in time ({details})", chief.status, chief.code)
