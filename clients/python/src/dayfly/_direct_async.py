"""Sends the asyncio client's ordinary requests with h11, as `_direct.py` does for the blocking one."""

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator
from typing import Any
from weakref import WeakSet

import h11
import httpx

from ._direct import DirectRequest, Origin, Origins, translate
from ._futures import settle, within

_ERRORS = (OSError, h11.ProtocolError)


class _Connection(asyncio.Protocol):
    def __init__(self) -> None:
        self.parser = h11.Connection(h11.CLIENT)
        # None once the connection is closed.
        self.sock: socket.socket | None = None
        self._transport: Any = None
        self._arrival: asyncio.Future[None] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport, self.sock = transport, transport.get_extra_info("socket")

    def data_received(self, data: bytes) -> None:
        self.parser.receive_data(data)
        # Bytes that arrive between two requests must not become the next response.
        if self.parser.our_state is h11.IDLE:
            self.close()
        if self._arrival:
            settle(self._arrival, None)

    def connection_lost(self, error: Exception | None) -> None:
        self.data_received(b"")
        self.sock = None

    def close(self) -> None:
        self.sock = None
        self._transport.abort()

    def send(self, request: DirectRequest, defaults: dict[str, str]) -> None:
        origin, body = request.origin, request.body or b""
        headers = {"host": origin.url.netloc.decode(), **defaults, **request.headers}
        if body or request.method == "POST":
            headers["content-length"] = str(len(body))
        head = h11.Request(method=request.method, target=origin.prefix + request.target, headers=list(headers.items()))
        send = self.parser.send
        self._transport.write(send(head) + send(h11.Data(body)) + send(h11.EndOfMessage()))

    async def next_event(self, seconds: float) -> object:
        while (event := self.parser.next_event()) is h11.NEED_DATA or isinstance(event, h11.InformationalResponse):
            if event is h11.NEED_DATA:
                self._arrival = asyncio.get_running_loop().create_future()
                await within(seconds, self._arrival)
        return event


class AsyncDirectResponse:
    """The part of `httpx.Response` that the client uses."""

    def __init__(self, request: DirectRequest, connection: _Connection, head: h11.Response) -> None:
        self._request, self._connection = request, connection
        self.status_code = head.status_code
        self.is_success = 200 <= self.status_code < 300
        self.header_lines = [(name.decode(), value.decode("latin-1")) for name, value in head.headers]
        self.headers = dict(self.header_lines)

    def aiter_bytes(self) -> AsyncIterator[bytes]:
        if encoding := self.headers.get("content-encoding"):
            return httpx.Response(200, headers={"content-encoding": encoding}, content=self).aiter_bytes()
        return self

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self

    async def __anext__(self) -> bytes:
        try:
            event = await self._connection.next_event(self._request.timeout)
        except _ERRORS as error:
            raise translate(error) from error
        if not isinstance(event, h11.Data):
            raise StopAsyncIteration
        return bytes(event.data)

    async def aclose(self) -> None:
        parser = self._connection.parser
        if parser.our_state is parser.their_state is h11.DONE and parser.trailing_data == (b"", False):
            parser.start_next_cycle()
            self._request.origin.release(self._connection)
        else:
            self._connection.close()


class DefaultAsyncClient(httpx.AsyncClient):
    """The httpx client that is used if the caller supplies none."""

    def __init__(self, verify: ssl.SSLContext, **options: Any) -> None:
        super().__init__(verify=verify, **options)
        self.origins = Origins(self, verify)
        self._connections: WeakSet[_Connection] = WeakSet()

    async def send_direct(self, request: DirectRequest) -> AsyncDirectResponse:
        connection = request.origin.take_idle() or await _connect(request.origin, request.connect_timeout)
        self._connections.add(connection)
        try:
            connection.send(request, self.origins.default_headers)
            head = await connection.next_event(request.timeout)
            if not isinstance(head, h11.Response):
                raise h11.RemoteProtocolError("the server closed the connection without a response")
        except BaseException as error:
            connection.close()
            if isinstance(error, _ERRORS):
                raise translate(error) from error
            raise
        response = AsyncDirectResponse(request, connection, head)
        if "set-cookie" in response.headers:
            self.origins.keep_cookies(request, response.header_lines)
        return response

    async def aclose(self) -> None:
        self.origins.close()
        for connection in self._connections:
            connection.close()
        # A transport closes its socket in the next iteration of the loop.
        await asyncio.sleep(0)
        await super().aclose()


async def _connect(origin: Origin, seconds: float) -> _Connection:
    opening = asyncio.get_running_loop().create_connection(_Connection, origin.host, origin.port, ssl=origin.context)
    try:
        return (await asyncio.wait_for(opening, seconds))[1]
    except (TimeoutError, asyncio.TimeoutError) as error:
        raise httpx.ConnectTimeout(str(error)) from error
    except OSError as error:
        raise httpx.ConnectError(str(error)) from error
