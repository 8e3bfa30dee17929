"""Blocking and asyncio sockets with the same methods. `receive` returns no bytes at the end."""

import asyncio
import select
import socket
import ssl
from contextlib import suppress
from typing import Any

from ._futures import settle, within

_CHUNK_BYTES = 64 << 10


class BlockingSocket:
    sock: Any = None

    def connect(self, host: str, port: int, context: ssl.SSLContext | None, seconds: float) -> None:
        self.sock = socket.create_connection((host, port), seconds)
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if context:
            self.sock = context.wrap_socket(self.sock, server_hostname=host)

    def send(self, data: bytes, seconds: float) -> None:
        self.sock.settimeout(seconds)
        # A server may reject a request before it has read the body.
        with suppress(ConnectionError):
            self.sock.sendall(data)

    def receive(self) -> bytes:
        return bytes(self.sock.recv(_CHUNK_BYTES))

    @property
    def is_idle(self) -> bool:
        """An idle socket is readable only if the server has closed it."""
        return not _is_readable(self.sock)

    def close(self) -> None:
        if self.sock:
            self.sock.close()


class AsyncSocket(asyncio.Protocol):
    sock: Any = None
    _transport: Any = None
    _arrival: "asyncio.Future[None] | None" = None
    _received = b""

    async def connect(self, host: str, port: int, context: ssl.SSLContext | None, seconds: float) -> None:
        opening = asyncio.get_running_loop().create_connection(lambda: self, host, port, ssl=context)
        try:
            self._transport, _ = await asyncio.wait_for(opening, seconds)
        except asyncio.TimeoutError as error:
            raise TimeoutError from error
        self.sock = self._transport.get_extra_info("socket")

    def send(self, data: bytes, seconds: float) -> None:
        self._seconds = seconds
        self._transport.write(data)

    async def receive(self) -> bytes:
        if not (self._received or self._transport.is_closing()):
            self._arrival = asyncio.get_running_loop().create_future()
            await within(self._seconds, self._arrival)
        data, self._received = self._received, b""
        return data

    def data_received(self, data: bytes) -> None:
        self._received += data
        if self._arrival:
            settle(self._arrival, None)

    def connection_lost(self, error: Exception | None) -> None:
        self.data_received(b"")

    @property
    def is_idle(self) -> bool:
        return not (self._received or self._transport.is_closing() or _is_readable(self.sock))

    def close(self) -> None:
        if self._transport:
            self._transport.abort()


def _is_readable(sock: socket.socket) -> bool:
    if not hasattr(select, "poll"):
        return bool(select.select([sock], [], [], 0)[0])
    poller = select.poll()
    poller.register(sock, select.POLLIN)
    return bool(poller.poll(0))
