"""Storages for the `limits` package, which Flask-Limiter and slowapi use.

Importing this module registers URIs such as `dayfly+http://HOST:PORT[,HOST:PORT][/PATH]`. The
strategies `fixed-window` and `sliding-window-counter` work. `moving-window` does not, because it
needs an atomic check and append on one ordered log of hits.
"""

import math
import time
from typing import Any

from limits import storage
from limits.aio import storage as async_storage
from limits.errors import ConfigurationError

from ._claims import EXCLUSIVE, HIT, READ, Access
from ._client import AsyncClient, Client, check_prefix
from ._cluster import Request
from ._drivers import Asyncio, Blocking
from ._effects import Plan
from ._errors import DayflyError
from ._limit_windows import FixedWindow, limit_key
from ._methods import Bound, M, call

__all__ = ["AsyncDayflyStorage", "DayflyStorage"]


class _Counters(Bound[M]):
    """The methods of both storages."""

    _client_class: Any
    base_exceptions: Any = DayflyError

    def __init__(self, uri: str, wrap_exceptions: bool = False, prefix: str = "limits/", **settings: Any) -> None:
        super().__init__(uri, wrap_exceptions=wrap_exceptions)  # type: ignore[call-arg]
        try:
            self.client = self._client_class(_urls(uri), **settings)
            check_prefix(prefix)
        except (TypeError, ValueError) as error:
            raise ConfigurationError(f"invalid Dayfly storage URI or options: {error}") from error
        self._mode, self._requester, self._prefix = self.client._mode, self.client._requester.lenient(), prefix

    @call
    def incr(self, key: str, expiry: int, amount: int = 1) -> Plan[int]:
        if amount == 0:
            return (yield from self._count(key))
        added = yield from self._window(key, HIT, expiry).add(amount)
        return sum(added.slots.values())

    @call
    def get(self, key: str) -> Plan[int]:
        return self._count(key)

    @call
    def get_expiry(self, key: str) -> Plan[float]:
        slots = yield from self._window(key, READ).read()
        return max(slots) / 1000 if slots else time.time()

    @call
    def clear(self, key: str) -> Plan[None]:
        return self._window(key, EXCLUSIVE).delete()

    @call
    def check(self) -> Plan[bool]:
        # Unlike the status, a read needs no rights beyond the prefix.
        try:
            yield from self._count("check")
        except DayflyError:
            return False
        return True

    @call
    def reset(self) -> Plan[int]:
        listing = Request("GET", "/v1/data", {"prefix": self._prefix, "type": "pncounter"})
        counters = yield from self._requester.collect(listing, "values")
        for item in counters:
            yield from self._window(item["key"].removeprefix(self._prefix), EXCLUSIVE).delete()
        return len(counters)

    @call
    def acquire_sliding_window_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> Plan[bool]:
        previous, current, left = _periods(key, expiry)
        window = self._window(current, HIT, left + expiry)
        room = limit - math.floor((yield from self._count(previous)) * left / expiry)
        if amount == 0:
            return (yield from self._count(current)) <= room
        return amount <= room and (yield from window.add_within(amount, room))[1]

    @call
    def get_sliding_window(self, key: str, expiry: int) -> Plan[tuple[int, float, int, float]]:
        """Returns the count and the remaining seconds of the previous period, and of the current one."""
        previous, current, left = _periods(key, expiry)
        earlier = yield from self._count(previous)
        return earlier, left if earlier else 0.0, (yield from self._count(current)), left + expiry

    @call
    def clear_sliding_window(self, key: str, expiry: int) -> Plan[None]:
        for period in _periods(key, expiry)[:2]:
            yield from self._window(period, EXCLUSIVE).delete()

    def _count(self, key: str) -> Plan[int]:
        return sum((yield from self._window(key, READ).read()).values())

    def _window(self, key: str, access: Access, seconds: float = 60) -> FixedWindow:
        """`limits` passes no duration to a read, which needs one only if a counter has lost its TTL."""
        return FixedWindow(self._requester, limit_key(self._prefix, key), math.ceil(seconds * 1000), access)


class DayflyStorage(_Counters[Blocking], storage.Storage, storage.SlidingWindowCounterSupport):
    """The blocking storage. Options other than `prefix` are the settings of its `client`."""

    STORAGE_SCHEME = ["dayfly+http", "dayfly+https"]  # noqa: RUF012
    _client_class = Client


class AsyncDayflyStorage(_Counters[Asyncio], async_storage.Storage, async_storage.SlidingWindowCounterSupport):
    """The storage for `limits.aio`. Options other than `prefix` are the settings of its `client`."""

    STORAGE_SCHEME = ["async+dayfly+http", "async+dayfly+https"]  # noqa: RUF012
    _client_class = AsyncClient


def _periods(key: str, expiry: int) -> tuple[str, str, float]:
    """Returns the keys of the previous and the current period, and the seconds left of the latter."""
    number, elapsed = divmod(time.time(), expiry)
    return f"{key}/{int(number) - 1}", f"{key}/{int(number)}", expiry - elapsed


def _urls(uri: str) -> list[str]:
    scheme, _, rest = uri.removeprefix("async+").removeprefix("dayfly+").partition("://")
    hosts, _, path = rest.partition("/")
    return [f"{scheme}://{host}/{path}" for host in hosts.split(",")]
