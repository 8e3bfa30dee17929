"""The connections of one process and event loop, which are renewed as a whole.

httpx can neither limit a connection's age nor discard its idle connections. The pool therefore
replaces its httpx client, and closes the former one once its last request has ended.
"""

import time
from collections.abc import AsyncGenerator, Callable
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar

import httpx

from ._lock import LOCK
from ._permits import REQUESTS_MAX, Lane

Http = TypeVar("Http", httpx.Client, httpx.AsyncClient)

# Only a new connection looks up its host's name, so this bounds how long a DNS change is ignored.
_AGE_SECONDS_MAX = 60
# After these errors, the idle connections are probably dead too.
_BROKEN = (httpx.ReadError, httpx.WriteError, httpx.RemoteProtocolError, httpx.ReadTimeout, httpx.WriteTimeout)


@dataclass(eq=False)
class Generation(Generic[Http]):
    http: Http
    renew_at: float = field(default_factory=lambda: time.monotonic() + _AGE_SECONDS_MAX)
    # The number of its unfinished requests.
    users: int = 0


class Pool(Generic[Http]):
    def __init__(self, create: Callable[[], Http], is_default: bool) -> None:
        """The httpx client of a caller's factory keeps its own limits, and is never replaced."""
        self._create: Callable[[], Http] = create
        self.is_default = is_default
        self._current: Generation[Http] = Generation(create())
        self._retired: list[Generation[Http]] = []
        self._permits: dict[Lane, Any] = {}
        # An asyncio pool is closed by closing this generator.
        self.closer: AsyncGenerator[None, None] | None = None

    @property
    def http(self) -> Http:
        return self._current.http

    def clients(self) -> list[Http]:
        """Returns all httpx clients that are still open."""
        with LOCK:
            return [self._current.http] + [generation.http for generation in self._retired]

    def permits(self, lane: Lane, kind: Callable[[int], Any]) -> Any:
        """Returns the semaphore of a lane."""
        return self._permits.get(lane) or self._permits.setdefault(lane, kind(REQUESTS_MAX))

    def lease(self) -> Generation[Http]:
        """Returns the generation for one request, which must end with `release`."""
        if time.monotonic() >= (current := self._current).renew_at:
            self._renew(current)
        with LOCK:
            self._current.users += 1
            return self._current

    def release(self, generation: Generation[Http], error: Exception | None) -> list[Http]:
        """Ends a request. Returns the httpx clients that the caller must close."""
        with LOCK:
            generation.users -= 1
            if isinstance(error, _BROKEN):
                generation.renew_at = 0
            unused = [it.http for it in self._retired if not it.users]
            self._retired = [it for it in self._retired if it.users]
            return unused

    def _renew(self, former: Generation[Http]) -> None:
        # If another thread is faster, this client has no connections yet and needs no closing.
        http = self._create()
        # A load balancer may use a cookie to keep this client on one replica.
        http.cookies = former.http.cookies.jar
        with LOCK:
            if self._current is former:
                self._retired.append(former)
                self._current = Generation(http)
