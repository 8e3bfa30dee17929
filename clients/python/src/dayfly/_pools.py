"""Connection pools: one for each process and event loop.

Two processes that share a socket read each other's responses, and an asyncio connection only works
in the event loop that opened it.
"""

import asyncio
import os
import threading
from collections import defaultdict, deque
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from functools import partial
from typing import Any

import httpx

from ._connections import Connection, DirectConnection, HttpxConnection
from ._lock import LOCK
from ._outbound import is_direct, tls_context
from ._permits import REQUESTS_MAX, AsyncPermits, Lane
from ._sockets import AsyncSocket, BlockingSocket

# A blocking client has no event loop.
Loop = asyncio.AbstractEventLoop | None

IDLE_CONNECTIONS_MAX = 32
# Objects of the parent process, kept alive forever. Closing or finalizing them could wait for a
# lock of a thread that no longer exists, or remove a socket from the parent's epoll instance.
INHERITED: list[object] = []


class Origin:
    """The idle connections to one base URL, and its cookies. Threads share it without a lock."""

    def __init__(self) -> None:
        self.idle: deque[Connection] = deque()
        # A load balancer may use a cookie to keep this client on one replica.
        self.cookies: dict[str, str] = {}

    def trim(self, count: int = 0) -> list[object]:
        """Closes all but `count` idle connections, and returns the results of `close`."""
        closing = []
        with suppress(IndexError):
            while len(self.idle) > count:
                closing.append(self.idle.popleft().close())
        return closing


class Pool:
    def __init__(self, connect: Callable[[str], Connection], loop: Loop, http: Any = None) -> None:
        """`http` is the caller's httpx client, which keeps its own limits, connections and cookies."""
        self.connect, self.http = connect, http
        self.origins: dict[str, Origin] = defaultdict(Origin)
        self.permits: dict[Lane, Any] = defaultdict(
            lambda: (AsyncPermits if loop else threading.Semaphore)(REQUESTS_MAX)
        )
        self.is_closed = False
        # An asyncio pool is closed by closing this generator.
        self.closer: AsyncGenerator[None, None] | None = None

    def close(self) -> list[object]:
        """Returns the results of `close`. A connection in use is closed after its request."""
        self.is_closed = True
        if self.http:
            return [HttpxConnection("", self.http, owns=True).close()]
        return [closing for origin in list(self.origins.values()) for closing in origin.trim()]


class Pools:
    """Creates pools as the option `http` says, or lends out the single client of the caller."""

    def __init__(self, source: Any, kind: type[httpx.Client | httpx.AsyncClient]) -> None:
        self._source, self._kind = source, kind
        self._pools: dict[Loop, Pool] = {}
        self._borrowed = self._wrap(source) if isinstance(source, kind) else None
        # The process of the last request. Servers such as uWSGI can fork without running Python's
        # fork hooks, so the process id is compared on each use.
        self._pid: int | None = None
        self.is_closed = False
        if source in (None, kind):
            # This fails at once if the certificates cannot be loaded.
            tls_context()

    def get(self, loop: Loop) -> Pool:
        """Returns the pool for this process and loop."""
        if self._borrowed:
            return self._borrow(self._borrowed)
        with LOCK:
            if self.is_closed:
                raise RuntimeError("the client is closed")
            if pool := self.find(loop):
                return pool
        # The factory may be slow, so it runs without the lock. If another thread is faster, this
        # pool has no connections yet and needs no closing.
        created = self._create(loop)
        with LOCK:
            self._pools = {it: pool for it, pool in self._pools.items() if it is None or not it.is_closed()}
            return self._pools.setdefault(loop, created)

    def find(self, loop: Loop) -> Pool | None:
        with LOCK:
            if not self._borrowed and self._pid != os.getpid():
                INHERITED.extend(self._pools.values())
                self._pools, self._pid = {}, os.getpid()
            return self._pools.get(loop)

    def close(self, loop: Loop) -> list[object]:
        """Removes and closes the pool of a loop, if there is one."""
        with LOCK:
            pool = self.find(loop) and self._pools.pop(loop)
        return pool.close() if pool else []

    def _create(self, loop: Loop) -> Pool:
        is_own = self._source in (None, self._kind)
        return Pool(partial(self._connect, loop), loop) if is_own else self._wrap(self._source())

    def _connect(self, loop: Loop, base: str) -> Connection:
        has_proxy = not is_direct(httpx.URL(base))
        if not (has_proxy or self._source):
            return DirectConnection(base, AsyncSocket() if loop else BlockingSocket())
        # httpx cannot limit a connection's age, so each gets a separate client.
        return HttpxConnection(base, self._kind(verify=tls_context(), trust_env=has_proxy), owns=True)

    def _wrap(self, http: Any) -> Pool:
        return Pool(lambda base: HttpxConnection(base, http, owns=False), None, http)

    def _borrow(self, pool: Pool) -> Pool:
        if pool.http.is_closed:
            raise RuntimeError("the httpx client is closed")
        if self._pid not in (None, os.getpid()):
            raise RuntimeError(
                "the httpx client was used before this process was forked, so it shares connections with the "
                "parent; nothing was sent. Pass a function instead, as in http=lambda: httpx.Client(...)"
            )
        self._pid = os.getpid()
        return pool
