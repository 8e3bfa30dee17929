"""The connections of watches.

A lone watch reads an event stream. From the second on, the watches of a session share long polls of
`/v1/watch`, and streams between them. A feed runs in a background thread or task, and stops while no
consumer waits. All state is guarded by `LOCK`.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any
from urllib.parse import urlencode

from ._cluster import EVENTS, Request, Success, parse_object
from ._connections import CONNECTION_ERRORS
from ._effects import Plan, Resolve, Sleep, resume
from ._errors import DayflyError, Refused, SessionLost
from ._events import EventParser
from ._exchange import Exchange
from ._lock import LOCK
from ._requester import Requester
from ._retries import backoff
from ._values import to_json

# The server's limit for one request, and half of nginx's default limit for a request body.
_WATCHES_MAX = 1000
_PATH_BYTES_MAX = 512 * 1024
# The least time from one poll to the next. Larger responses lengthen it, so that a large, busy value
# cannot saturate a replica.
_PACE_SECONDS = 0.025
_BYTES_PER_SECOND = 4 << 20
_HOLD_SECONDS_MAX = 15
# After a larger response, the feed keeps polling, since only polls are paced.
_EVENT_BYTES_MAX = 16 << 10
# A stream needs a longer `silence` than the interval of its keep-alives.
_STREAM_SILENCE_SECONDS_MIN = 20
# A server that ends a stream sooner does so with each event, as Lambda does.
_STREAM_SECONDS_MIN = 2
# Responses of servers and gateways without the route. Unknown routes need the admin right.
_UNSUPPORTED = (403, 404, 405, 413)


@dataclass(eq=False)
class Subscription:
    """The mailbox of one watch. It holds only the latest value, so a slow consumer delays no one."""

    request: Request
    etag: str | None = None
    body: dict[str, Any] | None = None
    error: BaseException | None = None
    is_closed: bool = False
    can_share: bool = True
    feed: Feed | None = None
    # A callback for each consumer that waits.
    waiters: list[Callable[[], object]] = field(default_factory=list)

    def __post_init__(self) -> None:
        query = urlencode({name: value for name, value in self.request.query.items() if value is not None})
        self.path = f"{self.request.path}?{query}" if query else self.request.path

    def deliver(self, etag: str, body: dict[str, Any]) -> None:
        if not self.is_closed and not (etag and etag == self.etag):
            self.etag, self.body = etag, body
            self.wake()

    def fail(self, error: BaseException) -> None:
        """Ends the watch. The consumer receives any pending value, and then the error."""
        self.error, self.is_closed = error, True
        self.detach()

    def close(self) -> None:
        with LOCK:
            self.body, self.error, self.is_closed = None, None, True
            self.detach()

    def detach(self) -> None:
        """Leaves the feed. Unless the watch is closed, its consumer then picks another one."""
        feed, self.feed = self.feed, None
        if feed:
            feed.remove(self)
        self.wake()

    def wake(self) -> None:
        while self.waiters:
            self.waiters.pop()()


class Job:
    """One run of a feed. After it is cancelled, it delivers and sends nothing."""

    def __init__(self, feed: Feed) -> None:
        self.feed = feed
        self.is_cancelled = False
        self.stream: Exchange | None = None
        self.interrupt: Callable[[], object] = lambda: self.stream.interrupt() if self.stream else None
        self._pid = os.getpid()

    def cancel(self) -> None:
        self.is_cancelled = True
        if self._pid == os.getpid():
            self.interrupt()

    def read(self) -> Plan[bytes | None]:
        return (yield from self.stream.read()) if self.stream and not self.is_cancelled else None


class Feed:
    """One connection, and the watches that it serves. `scope` is its process and event loop."""

    def __init__(self, requester: Requester, scope: object) -> None:
        self.scope = scope
        self._requester = requester
        self._members: list[Subscription] = []
        self._job: Job | None = None
        self._is_shared = False
        # Whether the job may be in a request that the server holds, which a new watch must replace.
        self._is_held = False
        self._hold = 0
        self._cursor: str | None = None
        # False once a server or a proxy has failed to stream `/v1/watch`.
        self._can_stream = requester.cluster.silence >= _STREAM_SILENCE_SECONDS_MIN

    @staticmethod
    def of(member: Subscription, requester: Requester, scope: object) -> Feed:
        """Returns the feed of a watch, which joins one if it has none in this scope."""
        if member.feed and member.feed.scope == scope:
            return member.feed
        member.waiters.clear()
        member.detach()
        suitable = (feed for feed in list(requester.feeds) if feed.scope == scope and feed._accepts(member))
        feed = member.feed = next(suitable, None) or Feed(requester, scope)
        feed._members.append(member)
        requester.feeds.add(feed)
        feed._is_shared, feed._hold = len(feed._members) > 1, 0
        if feed._is_held:
            feed._cancel()
        return feed

    def remove(self, member: Subscription) -> None:
        self._members.remove(member)
        if not self._members:
            self._requester.feeds.discard(self)
            self._cancel()

    def start(self) -> tuple[Job, Plan[None]] | None:
        """Returns a job for the caller to run in the background, unless one is running."""
        if self._job:
            return None
        job = self._job = Job(self)
        return job, self._supervise(job)

    def abort(self, job: Job, error: BaseException) -> None:
        """Passes an exit or a cancellation of the job to the waiting consumers. Others reconnect later."""
        with LOCK:
            if job is self._job:
                self._cancel()
                for member in [member for member in self._members if member.waiters]:
                    member.fail(error)

    def _accepts(self, member: Subscription) -> bool:
        members = [*self._members, member]
        has_room = len(members) <= _WATCHES_MAX and sum(len(it.path) for it in members) <= _PATH_BYTES_MAX
        return has_room and member.can_share and members[0].can_share

    def _cancel(self) -> None:
        job, self._job, self._is_held = self._job, None, False
        if job:
            job.cancel()

    def _supervise(self, job: Job) -> Plan[None]:
        """Runs the feed until the job is cancelled, and repeats a token callback that fails."""
        plan = self._run(job)
        result: Any = None
        error: Exception | None = None
        effect: Any
        while not job.is_cancelled and (effect := resume(plan, result, error)):
            result = error = None
            try:
                result = (yield from self._token(job, effect)) if isinstance(effect, Resolve) else (yield effect)
            except Exception as raised:
                error = raised

    def _token(self, job: Job, effect: Resolve) -> Plan[object]:
        end, failures = time.monotonic() + self._requester.cluster.deadline, 0
        while True:
            try:
                return (yield effect)
            except Exception:
                failures += 1
                yield backoff(failures)
                if job.is_cancelled or time.monotonic() >= end:
                    raise

    def _run(self, job: Job) -> Plan[None]:
        empty_streams = 0
        while True:
            with LOCK:
                members, is_shared, hold = list(self._members), self._is_shared, self._hold
                if job.is_cancelled:
                    return
                if not any(member.waiters for member in members):
                    self._job = None
                    return
                self._is_held = hold > 0 or not is_shared
                # A thread cannot leave a poll early, so polls are short while watches are being added.
                self._hold = max(1, min(2 * hold, _HOLD_SECONDS_MAX, int(self._requester.cluster.silence / 2)))
            try:
                if is_shared:
                    yield from self._poll(job, members, hold)
                else:
                    empty_streams = 0 if (yield from self._stream(job, members[0])) else empty_streams + 1
                    yield backoff(empty_streams)
            except Exception as error:
                with LOCK:
                    if not job.is_cancelled:
                        self._reject(error)

    def _stream(self, job: Job, member: Subscription) -> Plan[bool]:
        """Reads one event stream to its end, and returns whether it had an event."""
        cluster = self._requester.cluster
        headers = {"accept": EVENTS} | ({"last-event-id": member.etag} if member.etag else {})
        request = replace(member.request, headers=headers, is_resumed=bool(member.etag))
        job.stream = (yield from self._requester.send(request)).stream
        index, parser, has_event = cluster.preferred, EventParser(), False
        with suppress(*CONNECTION_ERRORS):
            while (chunk := (yield from job.read())) is not None:
                for event_id, data in parser.feed(chunk):
                    body, has_event = _parse_event(data), True
                    with LOCK:
                        if not job.is_cancelled:
                            member.deliver((event_id or b"").decode("latin-1"), body)
        if not job.is_cancelled:
            cluster.leave(index)
        return has_event

    def _poll(self, job: Job, members: list[Subscription], hold: int) -> Plan[None]:
        began = time.monotonic()
        request = replace(self._shared_request(members), hold=hold, is_resumed=any(it.etag for it in members))
        response = yield from self._requester.send(request)
        with LOCK:
            if job.is_cancelled:
                return
            # A new watch need not wait for the pause below.
            self._is_held = True
            self._deliver(members, response.body)
            members, has_new_members = list(self._members), self._hold == 0
        yield Sleep(max(0, began + _PACE_SECONDS + response.size / _BYTES_PER_SECOND - time.monotonic()))
        # A poll that is not held reports the first values of new watches, which are not changes.
        is_changing = hold and response.body["changes"] and response.size < _EVENT_BYTES_MAX
        if self._can_stream and is_changing and not has_new_members:
            yield from self._stream_shared(job, members)

    def _stream_shared(self, job: Job, members: list[Subscription]) -> Plan[None]:
        """Reads one stream. The previous poll has waited for the session, and the next reports any error."""
        cluster, request = self._requester.cluster, self._shared_request(members)
        request.headers["accept"] = EVENTS
        began, parser, listed, has_started = time.monotonic(), EventParser(), set[int](), False
        outcome = yield from cluster.attempt(index := cluster.preferred, request, {}, cluster.silence)
        job.stream = outcome.stream if isinstance(outcome, Success) else None
        try:
            while (chunk := (yield from job.read())) is not None:
                for _, data in parser.feed(chunk):
                    event, has_started = _parse_event(data), True
                    with LOCK:
                        if not job.is_cancelled:
                            self._deliver(members, event)
                    # Each event has all changes since the request. A watch that is no longer listed has
                    # returned to the value that it had then, which only a new request delivers.
                    earlier, listed = listed, {change["index"] for change in event["changes"]}
                    if "more" in event or not earlier <= listed:
                        return
                if chunk.startswith(b":") and not any(it.waiters for it in members):
                    return
        except CONNECTION_ERRORS:
            if not job.is_cancelled:
                cluster.leave(index)
        if not job.is_cancelled:
            self._can_stream = has_started and time.monotonic() - began > _STREAM_SECONDS_MIN

    def _shared_request(self, members: list[Subscription]) -> Request:
        watches = [{"path": it.path, "etag": it.etag} for it in members]
        return Request("POST", "/v1/watch", body=to_json({"watches": watches, "cursor": self._cursor}))

    def _deliver(self, members: list[Subscription], response: dict[str, Any]) -> None:
        self._cursor = response.get("cursor", self._cursor)
        for change in response["changes"]:
            if (member := members[change["index"]]).feed is not self:
                continue
            # Move it to the end, so that all get a turn if the changes exceed one response.
            self._members.remove(member)
            self._members.append(member)
            if (status := change["status"]) == 200:
                member.deliver(change["etag"], change["body"])
            else:
                error = change["body"]["error"]
                member.fail(Refused(f"{status} {error['code']}: {error['message']}", status, error["code"]))

    def _reject(self, error: Exception) -> None:
        # Lost writes are reported to only one call, so it must be one that is waiting if possible.
        members = sorted(self._members, key=lambda member: bool(member.waiters))
        for member in members[-1:] if isinstance(error, SessionLost) else members:
            if self._is_shared and isinstance(error, Refused) and error.status in _UNSUPPORTED:
                member.can_share = False
                member.detach()
            else:
                member.fail(error)


def _parse_event(data: bytes) -> dict[str, Any]:
    if (body := parse_object(data)) is None:
        raise DayflyError(f"not a Dayfly event: {data[:200]!r}")
    return body
