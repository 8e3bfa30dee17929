"""One HTTP connection. By default it uses h11, which costs far less than all of httpx."""

import math
import time
import zlib
from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import h11
import httpx

from ._effects import Plan, completed
from ._outbound import tls_context
from ._sockets import AsyncSocket, BlockingSocket

# asyncio raises RuntimeError if the caller's httpx client has a connection of another event loop.
CONNECTION_ERRORS = (httpx.RequestError, h11.ProtocolError, zlib.error, OSError, RuntimeError)
# Firewalls act on these.
_HEADERS = {"accept": "*/*", "accept-encoding": "gzip", "user-agent": "dayfly-python"}
# Only a new connection looks up its host's name, so this bounds how long a DNS change is ignored.
_AGE_SECONDS_MAX = 60
# A server may close an older connection just as a request is sent, which leaves a write in doubt.
_IDLE_SECONDS_MAX = 5


@dataclass
class HttpRequest:
    method: str
    # The path below the base URL, and the query.
    target: str
    headers: dict[str, str]
    body: bytes | None
    timeout: float
    connect_timeout: float


class Connection(ABC):
    """Sends one request at a time to a base URL. Its attributes describe the latest response."""

    status: int
    headers: Mapping[str, str]
    # The values of its `set-cookie` headers.
    cookies: list[str]
    sock: Any = None

    def __init__(self) -> None:
        self._opened_at, self._idle_since = time.monotonic(), math.inf

    @abstractmethod
    def open(self, request: HttpRequest) -> Plan[None]:
        """Sends a request, and reads the head of its response."""

    @abstractmethod
    def read(self) -> Plan[bytes | None]:
        """Returns the next part of the body, or None at its end."""

    @abstractmethod
    def close(self) -> object:
        """With asyncio, the result may have to be awaited."""

    @property
    def is_done(self) -> bool:
        """Whether it has read the whole response, and is young enough for another request."""
        return self._idle_since - self._opened_at < _AGE_SECONDS_MAX

    @property
    def is_usable(self) -> bool:
        now = time.monotonic()
        return now - self._opened_at < _AGE_SECONDS_MAX and now - self._idle_since < _IDLE_SECONDS_MAX


class DirectConnection(Connection):
    def __init__(self, base: str, socket: BlockingSocket | AsyncSocket) -> None:
        super().__init__()
        self._url, self._socket, self._parser = httpx.URL(base), socket, h11.Connection(h11.CLIENT)
        self._prefix = self._url.raw_path.decode().rstrip("/")
        self._defaults = {"host": self._url.netloc.decode(), **_HEADERS}

    def open(self, request: HttpRequest) -> Plan[None]:
        if not self.sock:
            yield from self._connect(request.connect_timeout)
        self._idle_since, headers, body = math.inf, self._defaults | request.headers, request.body or b""
        if body or request.method == "POST":
            headers["content-length"] = str(len(body))
        head = h11.Request(method=request.method, target=self._prefix + request.target, headers=list(headers.items()))
        send = self._parser.send
        self._socket.send(
            send(head) + (send(h11.Data(body)) if body else b"") + send(h11.EndOfMessage()), request.timeout
        )
        response = yield from self._next_event()
        lines = [(name.decode(), value.decode("latin-1")) for name, value in response.headers]
        self.status, self.headers = response.status_code, dict(lines)
        self.cookies = [value for name, value in lines if name == "set-cookie"]
        self._decoder = (
            zlib.decompressobj(zlib.MAX_WBITS | 16) if self.headers.get("content-encoding") == "gzip" else None
        )

    def read(self) -> Plan[bytes | None]:
        parser, event = self._parser, (yield from self._next_event())
        if isinstance(event, h11.Data):
            return self._decoder.decompress(event.data) if self._decoder else bytes(event.data)
        if parser.our_state is parser.their_state is h11.DONE and parser.trailing_data == (b"", False):
            parser.start_next_cycle()
            self._idle_since = time.monotonic()
        return None

    def close(self) -> None:
        self._socket.close()

    @property
    def is_usable(self) -> bool:
        return super().is_usable and self._socket.is_idle

    def _connect(self, seconds: float) -> Plan[None]:
        context = tls_context() if self._url.scheme == "https" else None
        host, port = self._url.raw_host.decode(), self._url.port or (443 if context else 80)
        try:
            yield from completed(self._socket.connect(host, port, context, seconds))
        except OSError as error:
            raise (httpx.ConnectTimeout if isinstance(error, TimeoutError) else httpx.ConnectError)(
                str(error)
            ) from error
        self.sock = self._socket.sock

    def _next_event(self) -> Plan[Any]:
        while (event := self._parser.next_event()) is h11.NEED_DATA or type(event) is h11.InformationalResponse:
            if event is h11.NEED_DATA:
                self._parser.receive_data((yield from completed(self._socket.receive())))
        return event


class HttpxConnection(Connection):
    """Serves a proxy, or the option `http`. Unless it `owns` the httpx client, it is used once."""

    def __init__(self, base: str, http: Any, owns: bool) -> None:
        super().__init__()
        self._base, self._http, self._owns = base, http, owns
        self._is_async = isinstance(http, httpx.AsyncClient)
        self._response: Any = None

    def open(self, request: HttpRequest) -> Plan[None]:
        self._idle_since, (path, _, query) = math.inf, request.target.partition("?")
        timeout = httpx.Timeout(request.timeout, connect=request.connect_timeout)
        prepared = self._http.build_request(
            request.method, self._base + path, content=request.body, headers=request.headers, timeout=timeout
        )
        if query:
            # Keep the name's encoding, because an idempotency key needs one spelling in both forms.
            prepared.url = prepared.url.copy_with(query=b"&".join(filter(None, [query.encode(), prepared.url.query])))
        response = self._response = yield from completed(self._http.send(prepared, stream=True))
        self.status, self.headers = response.status_code, response.headers
        self.cookies = response.headers.get_list("set-cookie")
        self._chunks = response.aiter_bytes() if self._is_async else response.iter_bytes()
        # With HTTP/2, other requests use the same socket.
        if response.http_version == "HTTP/1.1" and (stream := response.extensions.get("network_stream")):
            self.sock = stream.get_extra_info("socket")

    def read(self) -> Plan[bytes | None]:
        chunk: bytes | None = (yield anext(self._chunks, None)) if self._is_async else next(self._chunks, None)
        if chunk is None and self._owns:
            self._idle_since = time.monotonic()
        return chunk

    def close(self) -> object:
        closable = self._http if self._owns else self._response
        return closable and (closable.aclose() if self._is_async else closable.close())
