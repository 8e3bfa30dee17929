"""What a plan holds during one request: a permit and a connection."""

import os
import socket
from contextlib import suppress
from typing import Any

from ._connections import Connection, HttpRequest
from ._effects import Plan, completed
from ._permits import Lane
from ._pools import IDLE_CONNECTIONS_MAX, INHERITED, Pool


class Exchange:
    """A child process that inherits an exchange neither reads nor closes it."""

    def __init__(self, pool: Pool, closing: list[object]) -> None:
        """The results of closing connections are added to `closing`, for asyncio to await them."""
        self.pool, self._closing, self._pid = pool, closing, os.getpid()
        self._permits: Any = None
        self._connection: Connection | None = None

    def reserve(self, lane: Lane, seconds: float) -> Plan[bool]:
        """Waits until the lane has room. Returns False after `seconds`."""
        if not self.pool.http:
            permits = self.pool.permits[lane]
            if not (yield from completed(permits.acquire(timeout=max(seconds, 0)))):
                return False
            self._permits = permits
        if self.pool.is_closed:
            raise RuntimeError("the client is closed")
        return True

    def open(self, base: str, request: HttpRequest) -> Plan[Connection]:
        """Sends a request. Returns the connection, with the body of its response unread."""
        origin = self._origin = self.pool.origins[base]
        connection = self._connection = self._take_idle() or self.pool.connect(base)
        if origin.cookies:
            request.headers = {"cookie": "; ".join(list(origin.cookies.values())), **request.headers}
        yield from connection.open(request)
        for line in () if self.pool.http else connection.cookies:
            origin.cookies[line.partition("=")[0]] = line.partition(";")[0].strip()
        return connection

    def read(self) -> Plan[bytes | None]:
        """Returns the next part of the body, or None at its end."""
        if not self._connection or self._pid != os.getpid():
            raise ConnectionError("the response belongs to the parent process")
        return self._connection.read()

    def interrupt(self) -> None:
        """Wakes another thread that reads the body. Closing the socket would not."""
        if (connection := self._connection) and connection.sock:
            with suppress(OSError):
                connection.sock.shutdown(socket.SHUT_RDWR)

    def close(self, is_broken: bool = False) -> None:
        """Whatever has broken one connection has probably broken the idle ones too."""
        permits, connection, self._permits, self._connection = self._permits, self._connection, None, None
        if self._pid != os.getpid():
            return INHERITED.append(connection)
        # The outcome of the request is known by now, and an error here must not replace it.
        with suppress(Exception):
            if connection:
                if connection.is_done:
                    self._origin.idle.append(connection)
                else:
                    self._closing.append(connection.close())
                self._closing += self._origin.trim(0 if is_broken or self.pool.is_closed else IDLE_CONNECTIONS_MAX)
        if permits:
            permits.release()

    def _take_idle(self) -> Connection | None:
        with suppress(IndexError):
            while not (connection := self._origin.idle.pop()).is_usable:
                self._closing.append(connection.close())
            return connection
        return None
