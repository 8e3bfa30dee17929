"""Connection pools: one httpx client for each process and event loop.

Two processes that share a socket read each other's responses, and an asyncio connection only works
in the event loop that opened it.
"""

import asyncio
import os
from collections.abc import AsyncGenerator, Callable, Sequence
from typing import Generic

import httpx

from ._connections import Http, Pool
from ._direct import IDLE_CONNECTIONS_MAX
from ._lock import LOCK
from ._outbound import proxy_options, tls_context

# A blocking client has no event loop.
Loop = asyncio.AbstractEventLoop | None

# Watches and `until` would count against httpx's limit, so `_permits.py` bounds the other requests.
_LIMITS = httpx.Limits(max_connections=None, max_keepalive_connections=IDLE_CONNECTIONS_MAX)
# Objects of the parent process, kept alive forever. Closing or finalizing them could wait for a
# lock of a thread that no longer exists, or remove a socket from the parent's epoll instance.
_INHERITED: list[object] = []


def abandon(inherited: object) -> None:
    """Keeps an object of the parent process from being finalized."""
    _INHERITED.append(inherited)


def default_factory(kind: Callable[..., Http], urls: Sequence[str]) -> Callable[[], Http]:
    """Returns a factory of httpx clients. Fails at once if the certificates cannot be loaded."""
    tls_context()
    return lambda: kind(limits=_LIMITS, verify=tls_context(), **proxy_options(urls))


class Pools(Generic[Http]):
    """Creates pools with a factory of httpx clients, or lends out the single client of the caller."""

    def __init__(self, source: Http | Callable[[], Http], is_default: bool) -> None:
        self._source: Http | Callable[[], Http] = source
        self._is_default = is_default
        self._pools: dict[Loop, Pool[Http]] = {}
        self._borrowed: Pool[Http] | None = None if callable(source) else Pool(lambda: source, is_default=False)
        # The process of the last request. Servers such as uWSGI can fork without running Python's
        # fork hooks, so the process id is compared on each use.
        self._pid: int | None = None
        self.is_closed = False

    def get(self, loop: Loop) -> tuple[Pool[Http], bool]:
        """Returns the pool for this process and loop, and whether this call created it."""
        if not callable(self._source):
            return self._borrow(), False
        with LOCK:
            if self.is_closed:
                raise RuntimeError("the client is closed")
            self._leave_parent()
            if loop in self._pools:
                return self._pools[loop], False
        # The factory may be slow, so it runs without the lock. If another thread is faster, this
        # pool has no connections yet and needs no closing.
        created = Pool(self._source, self._is_default)
        with LOCK:
            self._pools = {it: pool for it, pool in self._pools.items() if it is None or not it.is_closed()}
            pool = self._pools.setdefault(loop, created)
        return pool, pool is created

    def closer(self, loop: Loop) -> AsyncGenerator[None, None] | None:
        """Returns the closer of a loop's pool, if there is one."""
        with LOCK:
            self._leave_parent()
            return self._pools[loop].closer if loop in self._pools else None

    def take(self, loop: Loop) -> list[Http]:
        """Removes the pool of a loop, if there is one. The caller closes its httpx clients."""
        with LOCK:
            self._leave_parent()
            pool = self._pools.pop(loop, None)
        return pool.clients() if pool else []

    def shut(self) -> None:
        """Rejects further requests, unless the httpx client belongs to the caller."""
        self.is_closed = True

    def _leave_parent(self) -> None:
        if callable(self._source) and self._pid != os.getpid():
            if self._pools:
                abandon(self._pools)
            self._pools, self._pid = {}, os.getpid()

    def _borrow(self) -> Pool[Http]:
        assert self._borrowed, "a source that is not a factory has a pool"
        if self._borrowed.http.is_closed:
            raise RuntimeError("the httpx client is closed")
        if self._pid not in (None, os.getpid()):
            raise RuntimeError(
                "the httpx client was used before this process was forked, so it shares connections with the "
                "parent; nothing was sent. Pass a function instead, as in http=lambda: httpx.Client(...)"
            )
        self._pid = os.getpid()
        return self._borrowed
