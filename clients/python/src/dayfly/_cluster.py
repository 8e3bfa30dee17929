"""Cluster URLs and settings, and the logic for a single request attempt."""

import json
import math
import re
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, NamedTuple, TypedDict

import httpx

from . import _groups as groups
from ._claims import Claims
from ._connections import CONNECTION_ERRORS, Connection, HttpRequest
from ._effects import Acquire, Plan, Resolve
from ._exchange import Exchange
from ._groups import FRESH, GroupedCall
from ._keys import KEY, KeySource
from ._names import query_form
from ._outage import OutageDetector
from ._permits import Lane
from ._values import Fresh, check_fresh, to_json

EVENTS = "text/event-stream"
Token = str | Callable[[], str | Awaitable[str]] | None
_NOT_SENT = (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout)
_HEALTH_CHECK_SECONDS = 0.4
# A request that took longer to get its permit has waited for a connection.
_QUEUED_SECONDS = 0.005
# How long the calls to a server that lacks the route for groups go alone.
_UNGROUPED_SECONDS = 60
_HEADER_NAME = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)
_HEADER_VALUE = re.compile(r"[!-~]([ -~]*[!-~])?")


class Settings(TypedDict, total=False):
    token: Token
    headers: Mapping[str, str]
    timeout: float
    deadline: float
    silence: float
    idempotency: bool
    loss_timeout: float | None
    fresh: Fresh
    grouping: bool


class Window(NamedTuple):
    """Until when a request may wait for a connection, and when it must end."""

    send_by: float
    end: float


@dataclass
class Request:
    method: str
    path: str
    query: Mapping[str, str | int | None] = field(default_factory=dict)
    body: str | None = None
    headers: dict[str, str] = field(default_factory=dict)
    is_write: bool = False
    # Whether some attempt at this write may have been applied.
    in_doubt: bool = False
    # Replaces the URL of the replica.
    base: str | None = None
    # For a poll of shared watches, the seconds for which the replica may hold it.
    hold: int | None = None
    # Whether this request continues a watch that has already had a value.
    is_resumed: bool = False
    confirm: str | None = None
    # With "accept" or "fail", the write waits for a broker that works, and not for one that is down.
    # With "fail", a best-effort read does the same, and is repeated until it is fresh.
    outage: str | None = None
    # A page is waiting for this request. It has a short deadline, does not wait for a busy replica,
    # and drops a confirmation that the server forbids.
    is_urgent: bool = False
    # The session whose token it carries, while its next attempt may share a request with others.
    group_session: object = None
    # The keys on which its call keeps its order. None for a call's later requests, and for calls that
    # wait by design.
    claims: Claims | None = None
    # Whether earlier calls are unfinished, so that it can be sent only in their group.
    is_following: bool = False
    # Without a window, the request may wait for a connection as long as for its response.
    window: Window | None = None

    @property
    def is_stream(self) -> bool:
        return self.headers.get("accept") == EVENTS

    @property
    def is_data_read(self) -> bool:
        """Whether this reads keys or a view once, without waiting for a value."""
        is_data = self.path.startswith(("/v1/data", "/v1/read", "/v1/keys", "/v1/views/"))
        return is_data and not (self.is_write or self.is_stream or "until" in self.query)

    @property
    def may_be_fresh(self) -> bool:
        """Whether this is such a read, or a write whose condition is one."""
        return self.is_data_read or "if-at-most" in self.headers.get("prefer", "")


def read_request(names: Iterable[tuple[str, str]], **details: Any) -> Request:
    """Returns a read of several keys, each given by its type and name."""
    return Request("POST", "/v1/read", body=to_json([{"type": type, "key": key} for type, key in names]), **details)


@dataclass
class Success:
    headers: Mapping[str, str]
    # Empty for a stream, a deletion, and a key that does not exist.
    body: dict[str, Any]
    size: int = 0
    # The open request of a stream.
    stream: Exchange | None = None


@dataclass
class Failure:
    message: str
    status: int | None = None
    code: str | None = None
    is_transient: bool = True
    # If the request was a write, it may have been applied.
    in_doubt: bool = False
    # No connection could be opened, and not because of a timeout.
    is_down: bool = False
    is_timeout: bool = False
    # Those of the response, if there was one.
    headers: Mapping[str, str] = field(default_factory=dict)
    # The request only waited for a connection, which shows nothing about the replica.
    was_queued: bool = False

    @property
    def is_lacking(self) -> bool:
        """Whether a replica that has finished bootstrapping lacks the session's writes."""
        return self.code == "not_yet" and self.headers.get("dayfly-complete") != "false"

    @property
    def is_silence(self) -> bool:
        """Whether the attempt got no response, or only a proxy's error."""
        return self.code is None and "dayfly-replica" not in self.headers and (self.status or 500) >= 500


@dataclass
class Cluster:
    urls: Sequence[str]
    token: Token = field(default=None, repr=False)
    headers: Mapping[str, str] = field(default_factory=dict, repr=False)
    timeout: float = 5
    deadline: float = 30
    # An idle stream receives a keep-alive every 15 seconds, or every 25 on Lambda.
    silence: float = 30
    idempotency: bool = True
    loss_timeout: float | None = 20
    fresh: Fresh = False
    grouping: bool = True
    # By default, this leaves time to serve a page within two seconds.
    urgent_deadline = 1.8
    # Whether an urgent request may then keep waiting at a responsive replica for a slow broker.
    awaits_slow_broker = True
    # The index of the URL that new calls try first.
    preferred = 0

    def __post_init__(self) -> None:
        self.urls = [_base_url(url) for url in ([self.urls] if isinstance(self.urls, str) else self.urls)]
        if not self.urls:
            raise ValueError("at least one URL is required")
        self.outages, self.keys = OutageDetector(len(self.urls)), KeySource()
        # Until when the URL at an index gets no groups at a path, because it lacks the route.
        self.ungrouped_until: dict[tuple[int, str], float] = {}
        # By the path of a limiter's key, its held hits.
        self.held_hits: dict[str, Any] = {}
        # The window of each limiter in milliseconds, by its name and algorithm.
        self.limiter_windows: dict[tuple[str, str], int] = {}
        # Callbacks for the writes that may concern a prefix, even failed ones, each with its prefix.
        self.write_observers: dict[Callable[[], None], str] = {}
        for name in ("timeout", "deadline", "silence"):
            check_seconds(name, getattr(self, name))
        check_fresh(self.fresh)
        if self.loss_timeout is not None:
            check_seconds("loss_timeout", self.loss_timeout)

    @classmethod
    def configured(cls, urls: Sequence[str], settings: Settings) -> "Cluster":
        cluster = cls(urls, **settings)
        cluster.urgent_deadline = settings.get("deadline", cluster.urgent_deadline)
        cluster.awaits_slow_broker = "deadline" not in settings
        return cluster

    def leave(self, index: int) -> int:
        """Returns the index of the URL to try after a failure at `index`.

        Concurrent failures at the same URL advance the preferred URL only once.
        """
        following = (index + 1) % len(self.urls)
        if self.preferred == index:
            self.preferred = following
        return following

    def attempt(self, index: int, request: Request, headers: dict[str, str], limit: float) -> Plan[Success | Failure]:
        """Sends a request to one replica with a timeout of `limit` seconds.

        The body of a stream is left unread.
        """
        began = time.monotonic()
        own = {name: value for name, value in request.headers.items() if name in groups.CALL_HEADERS}
        shared = yield from self._headers(
            {name: it for name, it in request.headers.items() if name not in own} | headers
        )
        _check_headers(own | shared)
        outcome = yield from self._send_grouped(index, request, own, shared, limit)
        if outcome is None and request.is_following:
            return Failure("earlier calls on the same key had not finished", was_queued=True)
        if outcome is None:
            target, headers = query_form(request.path) or request.path, own | shared
            if "prefer" in own and "prefer" in shared:
                headers["prefer"] = f"{own['prefer']}, {shared['prefer']}"
            outcome = yield from self._send(request.base or self.urls[index], target, request, headers, limit)
        if request.base or (isinstance(outcome, Failure) and outcome.was_queued):
            return outcome
        if isinstance(outcome, Failure) and outcome.is_silence:
            self.outages.record_silence(index, began, f"{self.urls[index]}: {outcome.message}")
        else:
            self.outages.record_response()
        return outcome

    def _send_grouped(
        self, index: int, request: Request, own: dict[str, str], shared: dict[str, str], limit: float
    ) -> Plan[Success | Failure | None]:
        """Offers a request for a group. Returns None if it must be sent alone."""
        # Retries go alone, so that whatever has failed a group cannot fail them too.
        session, request.group_session = request.group_session, None
        target = _target(request.path, request)
        path = groups.group_path(request.is_following or not request.is_write, request.is_following or request.is_write)
        is_supported = time.monotonic() >= self.ungrouped_until.get((index, path), -math.inf)
        if session is None or not is_supported or not groups.is_groupable(target):
            return None
        route = (index, id(session), request.is_urgent, groups.fixed_headers(shared))
        # In an outage, a replica rejects only writes with a key, and others would overtake them. Only
        # decrements of bounded counters may have to wait for a counter lease.
        options = (shared.get("prefer"), shared.get(FRESH), KEY in own, request.claims and request.claims.takes_lease)
        text, send = groups.encode(request.method, target, own, request.body), partial(self._send_group, index, request)
        was_in_doubt, request.in_doubt = request.in_doubt, request.is_write
        outcome: Success | Failure | None
        try:
            outcome = yield GroupedCall(route, request.is_write, options, text, shared, limit, send)
        except TimeoutError:
            outcome = Failure(f"no response within {limit:.1f} s", in_doubt=True, is_timeout=True)
        if outcome is None or (isinstance(outcome, Failure) and not outcome.in_doubt):
            request.in_doubt = was_in_doubt
        return outcome

    def _send_group(
        self, index: int, member: Request, calls: Sequence[GroupedCall]
    ) -> Plan[list[Success | Failure | None]]:
        """`member` is the request of any of the calls."""
        is_write = any(call.is_write for call in calls)
        path = groups.group_path(not all(call.is_write for call in calls), is_write)
        body = f"[{','.join(call.text for call in calls)}]"
        request = Request("POST", path, body=body, is_write=is_write, is_urgent=member.is_urgent)
        limit = max(call.limit for call in calls)
        # The calls' own timeouts are running, so a group waits only briefly for a connection.
        now = time.monotonic()
        request.window = Window(now + min(call.limit for call in calls) / 2, now + limit)
        whole = yield from self._send(self.urls[index], path, request, groups.headers_of(calls), limit)
        if isinstance(whole, Failure) and whole.was_queued:
            return [None] * len(calls)
        if isinstance(whole, Success) and len(results := whole.body.get("results", [])) == len(calls):
            return [_outcome_in_group(call, result, whole.headers) for call, result in zip(calls, results, strict=True)]
        failure = whole if isinstance(whole, Failure) else Failure("not the response to a group", 200, in_doubt=True)
        if (
            (failure.status or 500) < 500
            and failure.status not in (401, 408, 429)
            and failure.code != "confirm_forbidden"
        ):
            self.ungrouped_until[index, path] = time.monotonic() + _UNGROUPED_SECONDS
        # After a rejection, each call gets its own error if the cause was not the route.
        return [replace(failure) if failure.is_transient else None for _ in calls]

    def is_running(self, index: int, limit: float = _HEALTH_CHECK_SECONDS) -> Plan[bool]:
        """Returns whether the replica responds promptly to a request that needs no broker."""
        outcome = yield from self.attempt(index, Request("GET", "/healthz"), {}, limit)
        # The response need not be JSON.
        return isinstance(outcome, Success) or (outcome.status or 500) < 500

    def _send(
        self, base: str, target: str, request: Request, headers: dict[str, str], limit: float
    ) -> Plan[Success | Failure]:
        began, was_preferred = time.monotonic(), base == self.urls[self.preferred]
        lane = _lane(base, request, headers)
        seconds = limit if request.window is None else request.window.send_by - began
        exchange: Exchange = yield Acquire()
        if lane and not (yield from exchange.reserve(lane, seconds)):
            return Failure("all connections were in use", was_queued=True)
        if lane and (now := time.monotonic()) - began > _QUEUED_SECONDS:
            # Behind a frozen replica's requests, each would time out in its turn.
            if was_preferred and base != self.urls[self.preferred]:
                exchange.close()
                return Failure("the client failed over while all connections were in use", was_queued=True)
            if request.window:
                limit = max(min(limit, request.window.end - now), 0.001)
        if request.body is not None:
            headers = headers | {"content-type": "application/json"}
        body = None if request.body is None else request.body.encode()
        prepared = HttpRequest(request.method, _target(target, request), headers, body, limit, min(limit, self.timeout))
        # Mark the write as in doubt before sending, in case an unexpected exception is raised.
        was_in_doubt, request.in_doubt = request.in_doubt, request.is_write
        outcome = yield from self._exchange(request, exchange, base, prepared)
        if isinstance(outcome, Failure) and not outcome.in_doubt:
            request.in_doubt = was_in_doubt
        return outcome

    def _exchange(self, request: Request, exchange: Exchange, base: str, sent: HttpRequest) -> Plan[Success | Failure]:
        end = time.monotonic() + max(sent.timeout, self.deadline)
        try:
            response = yield from exchange.open(base, sent)
            if request.is_stream and response.status == 200 and EVENTS in response.headers.get("content-type", ""):
                return Success(response.headers, {}, stream=exchange)
            content = bytearray()
            while (chunk := (yield from exchange.read())) is not None:
                content += chunk
                # The timeout applies to each chunk, so enforce an overall limit here.
                if time.monotonic() > end:
                    raise httpx.ReadError("timed out while reading the response body")
        except CONNECTION_ERRORS as error:
            in_doubt, is_down = not isinstance(error, _NOT_SENT), isinstance(error, httpx.ConnectError)
            exchange.close(is_broken=in_doubt)
            is_timeout = isinstance(error, httpx.ReadTimeout | TimeoutError)
            return Failure(repr(error), in_doubt=in_doubt, is_down=is_down, is_timeout=is_timeout)
        outcome = _classify(request, response, bytes(content))
        if isinstance(outcome, Failure):
            outcome.headers = response.headers
        # This comes last, because another thread may then use the connection.
        exchange.close()
        return outcome

    def _headers(self, own: dict[str, str]) -> Plan[dict[str, str]]:
        http = (yield Acquire()).pool.http
        headers = {name.lower(): value for name, value in self.headers.items()} | own
        if self.token is not None:
            token = (yield Resolve(self.token)) if callable(self.token) else self.token
            if not isinstance(token, str):
                raise TypeError("a token must be a str; an async callback needs AsyncClient")
            is_taken = "authorization" in headers or (http and (http.auth or "authorization" in http.headers))
            headers["dayfly-authorization" if is_taken else "authorization"] = f"Bearer {token.strip()}"
        return headers


def _check_headers(headers: dict[str, str]) -> None:
    """An invalid header would be reported as a connection error with its value, which may be a secret."""
    for name, value in headers.items():
        if not (_HEADER_NAME.fullmatch(name) and _HEADER_VALUE.fullmatch(value)):
            raise ValueError(f"the header {name!r} must be non-empty printable ASCII without surrounding spaces")


def _lane(base: str, request: Request, headers: dict[str, str]) -> Lane | None:
    """Requests that wait by design have no lane, so that they cannot starve the others."""
    if request.is_stream or request.hold is not None or "until" in request.query:
        return None
    return Lane(base, request.is_write or FRESH in headers, request.is_urgent)


def _target(path: str, request: Request) -> str:
    """Appends the request's query to a path."""
    query = {name: value for name, value in request.query.items() if value is not None}
    return f"{path}{'&' if '?' in path else '?'}{httpx.QueryParams(query)}" if query else path


def _outcome_in_group(
    call: GroupedCall, result: dict[str, Any], headers: Mapping[str, str]
) -> Success | Failure | None:
    status, body = result["status"], result.get("body", {})
    error = body.get("error")
    if error is None or error["code"] == "no_such_key":
        if call.is_write:
            return Success(headers, {} if error else body)
        # The response's session token belongs to the writes, and a read has its own.
        own = {name: value for name, value in headers.items() if name != "dayfly-context"}
        own |= {"dayfly-context": result["context"]} if "context" in result else {}
        return Success(own, {} if error else body)
    # With 503, the call was not applied. Alone, it can wait for what it lacks.
    if status == 503:
        return None
    return Failure(f"{status} {error['code']}: {error['message']}", status, error["code"], is_transient=False)


def _classify(request: Request, response: Connection, content: bytes) -> Success | Failure:
    status, headers = response.status, response.headers
    is_unmodified = status == 304 and "if-none-match" in request.headers
    body = {} if status == 204 or is_unmodified else parse_object(content)
    code: str | None
    match body:
        case {"error": {"code": str(code), "message": str(message)}}:
            message = f"{status} {code}: {message}"
        case _:
            code, message = None, f"{status}, not a Dayfly response: {content[:200]!r}"
    # Forbidden watches and grouped calls are reported before the request reaches a replica.
    is_dayfly = "dayfly-replica" in headers or (request.hold is not None and "changes" in (body or {}))
    is_dayfly |= request.path.startswith("/v1/group/") and "results" in (body or {})
    # The host responds to a save, because it covers all of its replicas.
    is_dayfly |= request.path == "/v1/save" and "saved" in (body or {})
    is_success = (200 <= status < 300 or is_unmodified) and is_dayfly and not request.is_stream
    if body is not None and (is_success or code == "no_such_key"):
        if headers.get("dayfly-complete") == "false" and not request.is_write and request.path != "/v1/status":
            return Failure("the replica is still bootstrapping or backfilling the view")
        return Success(headers, body if is_success else {}, len(content))
    invites_retry = code in ("too_many_waits", "no_rights") or (code and status == 503 and "retry-after" in headers)
    if status in (408, 429) or invites_retry:
        return Failure(message, status, code)
    is_rejection = 300 <= status < 500 or code in ("store_full", "view_too_large")
    return Failure(message, status, code, is_transient=not is_rejection, in_doubt=not is_rejection)


def parse_object(content: bytes) -> dict[str, Any] | None:
    try:
        body = json.loads(content)
    except (ValueError, RecursionError):
        return None
    return body if isinstance(body, dict) else None


def check_seconds(name: str, seconds: float) -> None:
    if not (isinstance(seconds, int | float) and 0 < seconds < math.inf):
        raise ValueError(f"{name} must be a positive number of seconds, not {seconds!r}")


def _base_url(text: str) -> str:
    try:
        url = httpx.URL(text)
    except httpx.InvalidURL as error:
        raise ValueError(f"bad URL: {error}") from None
    is_http = url.scheme in ("http", "https") and url.host and 0 <= (url.port or 0) <= 65535
    if not is_http or url.userinfo or "?" in text or "#" in text:
        raise ValueError("a URL must have the form http(s)://HOST[:PORT][/PATH], without credentials or a query")
    return text.rstrip("/")
