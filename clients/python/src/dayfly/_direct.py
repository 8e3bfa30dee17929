"""Sends the blocking client's ordinary requests with `http.client`, which costs far less than httpx.

Errors are raised as httpx's exceptions, so that callers need not know which library was used.
"""

import http.client
import re
import select
import socket
import ssl
import time
import weakref
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import httpx

from ._outbound import is_direct

IDLE_CONNECTIONS_MAX = 32
# A server may close an older connection just as a request is sent, which leaves a write in doubt.
_IDLE_SECONDS_MAX = 5
_CHUNK_BYTES = 64 << 10
_PLAIN_HEAD = re.compile(rb"HTTP/1\.1 (200|404) ([ -~]*)\r\n((?:[\w-]+: [!-~][ -~]*\r\n){1,64})\r\n")


class _FastResponse(http.client.HTTPResponse):
    """Parses ordinary headers without the `email` package, which is a large part of a request's cost.

    The base class handles every response whose head is incomplete or unusual.
    """

    def begin(self) -> None:
        if not self._begin_plain():
            super().begin()

    def _begin_plain(self) -> bool:
        """Consumes the head if the body has one declared length and the connection stays open."""
        head = _PLAIN_HEAD.match(self.fp.peek())
        if not head:
            return False
        message, headers = http.client.HTTPMessage(), {}
        for line in head[3].decode().splitlines():
            name, _, value = line.partition(": ")
            message.set_raw(name, value)
            headers[name.lower()] = value
        length = headers.get("content-length", "")
        if (
            len(headers) != len(message)
            or not (length.isdigit() and len(length) < 20)
            or "transfer-encoding" in headers
            or headers.get("connection", "keep-alive") != "keep-alive"
        ):
            return False
        self.fp.read(head.end())
        self.version, self.status, self.reason = 11, int(head[1]), head[2].decode().strip()
        self.headers = self.msg = message
        self.length, self.chunked, self.will_close = int(length), False, False
        return True


class Origin:
    """The idle connections to one base URL. Threads share it without a lock."""

    def __init__(self, base: str, context: ssl.SSLContext) -> None:
        self.url = httpx.URL(base)
        self.prefix = self.url.raw_path.decode().rstrip("/")
        # Only httpx handles proxies and cookies.
        self.needs_httpx = not is_direct(self.url)
        self.context = context if self.url.scheme == "https" else None
        self.host, self.port = self.url.raw_host.decode(), self.url.port or (443 if self.context else 80)
        # Each has `close`, and `sock` until then.
        self._idle: deque[tuple[Any, float]] = deque()
        self._is_closed = False

    def take_idle(self) -> Any:
        """Returns an idle connection that is still open, if there is one."""
        while True:
            try:
                connection, idle_since = self._idle.pop()
            except IndexError:
                return None
            if (
                time.monotonic() - idle_since < _IDLE_SECONDS_MAX
                and connection.sock
                and not _is_readable(connection.sock)
            ):
                return connection
            connection.close()

    def release(self, connection: object) -> None:
        self._idle.append((connection, time.monotonic()))
        self._trim()

    def close(self) -> None:
        """Closes the idle connections, and the others when they are released."""
        self._is_closed = True
        self._trim()

    def _trim(self) -> None:
        with suppress(IndexError):
            while len(self._idle) > (0 if self._is_closed else IDLE_CONNECTIONS_MAX):
                self._idle.popleft()[0].close()


def _connect(origin: Origin, seconds: float) -> http.client.HTTPConnection:
    connection = (
        http.client.HTTPSConnection(origin.host, origin.port, timeout=seconds, context=origin.context)
        if origin.context
        else http.client.HTTPConnection(origin.host, origin.port, timeout=seconds)
    )
    connection.response_class = _FastResponse
    try:
        connection.connect()
    except OSError as error:
        connection.close()
        kind = httpx.ConnectTimeout if isinstance(error, TimeoutError) else httpx.ConnectError
        raise kind(str(error)) from error
    return connection


def _is_readable(sock: socket.socket) -> bool:
    """An idle connection is readable only if the server has closed it."""
    if not hasattr(select, "poll"):
        return bool(select.select([sock], [], [], 0)[0])
    poller = select.poll()
    poller.register(sock, select.POLLIN)
    return bool(poller.poll(0))


class DirectResponse:
    """The part of `httpx.Response` that the client uses."""

    def __init__(self, origin: Origin, connection: http.client.HTTPConnection) -> None:
        self._origin, self._connection, self._is_read = origin, connection, False
        self._response = connection.getresponse()
        self.status_code = self._response.status
        self.is_success = 200 <= self.status_code < 300
        self.header_lines = list(self._response.msg.raw_items())
        self.headers = {name.lower(): value for name, value in self.header_lines}

    def iter_bytes(self) -> Iterator[bytes]:
        if encoding := self.headers.get("content-encoding"):
            return httpx.Response(200, headers={"content-encoding": encoding}, content=self._chunks()).iter_bytes()
        return self._chunks()

    def close(self) -> None:
        self._response.close()
        if self._is_read and not self._response.will_close:
            self._origin.release(self._connection)
        else:
            self._connection.close()

    def _chunks(self) -> Iterator[bytes]:
        try:
            while self._response.length != 0 and (chunk := self._response.read1(_CHUNK_BYTES)):
                yield chunk
        except (OSError, http.client.HTTPException) as error:
            raise translate(error) from error
        if self._response.length:
            raise httpx.RemoteProtocolError("the server closed the connection before the end of the body")
        self._is_read = True


@dataclass
class DirectRequest:
    origin: Origin
    method: str
    # The path below the base URL, and the query.
    target: str
    headers: Mapping[str, str]
    body: bytes | None
    timeout: float
    connect_timeout: float


class Origins:
    """The direct connections that belong to one httpx client, whose headers and cookies they follow."""

    def __init__(self, http: httpx.Client | httpx.AsyncClient, context: ssl.SSLContext) -> None:
        self._http, self._context = weakref.proxy(http), context
        self._by_base: dict[str, Origin] = {}
        self.default_headers = dict(http.headers)

    def get(self, base: str) -> Origin | None:
        """Returns the connections to a base URL, unless its requests must go through httpx."""
        if (origin := self._by_base.get(base)) is None:
            origin = Origin(base, self._context)
            # The client may have inherited cookies from the one that it replaces.
            origin.needs_httpx |= bool(self._http.cookies)
            origin = self._by_base.setdefault(base, origin)
        return None if origin.needs_httpx else origin

    def keep_cookies(self, request: DirectRequest, header_lines: list[tuple[str, str]]) -> None:
        """A load balancer may use a cookie to keep this client on one replica."""
        origin = request.origin
        sent = httpx.Request(request.method, origin.url.copy_with(raw_path=(origin.prefix + request.target).encode()))
        lines = [(name.encode("latin-1"), value.encode("latin-1")) for name, value in header_lines]
        self._http.cookies.extract_cookies(httpx.Response(200, headers=lines, request=sent))
        origin.needs_httpx = True

    def close(self) -> None:
        for origin in list(self._by_base.values()):
            origin.close()


class DefaultClient(httpx.Client):
    """The httpx client that is used if the caller supplies none."""

    def __init__(self, verify: ssl.SSLContext, **options: Any) -> None:
        super().__init__(verify=verify, **options)
        self.origins = Origins(self, verify)

    def send_direct(self, request: DirectRequest) -> DirectResponse:
        origin, headers = request.origin, {**self.origins.default_headers, **request.headers}
        connection = origin.take_idle() or _connect(origin, request.connect_timeout)
        try:
            connection.sock.settimeout(request.timeout)
            # A server may reject a request before it has read the body.
            with suppress(ConnectionError):
                connection.request(request.method, origin.prefix + request.target, request.body, headers)
            response = DirectResponse(origin, connection)
        except BaseException as error:
            connection.close()
            if isinstance(error, OSError | http.client.HTTPException):
                raise translate(error) from error
            raise
        if "set-cookie" in response.headers:
            self.origins.keep_cookies(request, response.header_lines)
        return response

    def close(self) -> None:
        self.origins.close()
        super().close()


def translate(error: Exception) -> httpx.TransportError:
    if isinstance(error, TimeoutError):
        return httpx.ReadTimeout(str(error))
    return httpx.ReadError(str(error)) if isinstance(error, OSError) else httpx.RemoteProtocolError(repr(error))
