"""Connection pools: one httpx client for each process and event loop.

Two processes that share a socket read each other's responses, and an asyncio connection only works
in the event loop that opened it.
"""

import asyncio
import os
import ssl
from collections.abc import AsyncGenerator, Callable, Sequence
from dataclasses import dataclass
from typing import Generic, TypeVar

import httpx

from ._direct import IDLE_CONNECTIONS_MAX
from ._lock import LOCK
from ._outbound import proxy_options, tls_context

Http = TypeVar("Http", httpx.Client, httpx.AsyncClient)
# A blocking client has no event loop.
Loop = asyncio.AbstractEventLoop | None

# Watches and `until` hold connections, so with a limit they could starve all other calls.
_LIMITS = httpx.Limits(max_connections=None, max_keepalive_connections=IDLE_CONNECTIONS_MAX)
# Objects of the parent process, kept alive forever. Closing or finalizing them could wait for a
# lock of a thread that no longer exists, or remove a socket from the parent's epoll instance.
_INHERITED: list[object] = []


def abandon(inherited: object) -> None:
    """Keeps an object of the parent process from being finalized."""
    _INHERITED.append(inherited)


def default_factory(kind: Callable[..., Http], urls: Sequence[str]) -> Callable[[], Http]:
    """Returns a factory of httpx clients. They share the certificates, which load slowly."""
    context = tls_context()

    def create() -> Http:
        nonlocal context
        # gevent replaces the class, in a preloading server only after the fork.
        if type(context) is not ssl.SSLContext:
            context = tls_context()
        return kind(limits=_LIMITS, verify=context, **proxy_options(urls))

    return create


@dataclass
class _Pool(Generic[Http]):
    http: Http
    # An asyncio pool is closed by closing this generator.
    closer: AsyncGenerator[None, None] | None = None


class Pools(Generic[Http]):
    """Creates httpx clients with a factory, or lends out the single client of the caller."""

    def __init__(self, source: Http | Callable[[], Http]) -> None:
        self._source: Http | Callable[[], Http] = source
        self._clients: dict[Loop, _Pool[Http]] = {}
        # The process of the last request. Servers such as uWSGI can fork without running Python's
        # fork hooks, so the process id is compared on each use.
        self._pid: int | None = None
        self.is_closed = False

    def get(self, loop: Loop) -> tuple[Http, bool]:
        """Returns the client for this process and loop, and whether this call created it."""
        if not callable(self._source):
            return self._borrow(self._source), False
        with LOCK:
            if self.is_closed:
                raise RuntimeError("the client is closed")
            self._leave_parent()
            if loop in self._clients:
                return self._clients[loop].http, False
        # The factory may be slow, so it runs without the lock. If another thread is faster, this
        # client has no connections yet and needs no closing.
        created = self._source()
        with LOCK:
            self._clients = {it: pool for it, pool in self._clients.items() if it is None or not it.is_closed()}
            http = self._clients.setdefault(loop, _Pool(created)).http
        return http, http is created

    def set_closer(self, loop: Loop, closer: AsyncGenerator[None, None]) -> None:
        """Stores the closer of the client that `get` has just created."""
        with LOCK:
            self._clients[loop].closer = closer

    def closer(self, loop: Loop) -> AsyncGenerator[None, None] | None:
        """Returns the closer of a loop's client, if there is one."""
        with LOCK:
            self._leave_parent()
            return self._clients[loop].closer if loop in self._clients else None

    def take(self, loop: Loop) -> Http | None:
        """Removes the client of a loop, if there is one. The caller closes it."""
        with LOCK:
            self._leave_parent()
            pool = self._clients.pop(loop, None)
        return pool.http if pool else None

    def shut(self) -> None:
        """Rejects further requests, unless the httpx client belongs to the caller."""
        self.is_closed = True

    def _leave_parent(self) -> None:
        if callable(self._source) and self._pid != os.getpid():
            if self._clients:
                abandon(self._clients)
            self._clients, self._pid = {}, os.getpid()

    def _borrow(self, http: Http) -> Http:
        if http.is_closed:
            raise RuntimeError("the httpx client is closed")
        if self._pid not in (None, os.getpid()):
            raise RuntimeError(
                "the httpx client was used before this process was forked, so it shares connections with the "
                "parent; nothing was sent. Pass a function instead, as in http=lambda: httpx.Client(...)"
            )
        self._pid = os.getpid()
        return http
