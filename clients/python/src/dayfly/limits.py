"""Storages for the `limits` package, which Flask-Limiter and slowapi use.

Importing this module registers URIs such as `dayfly+http://HOST:PORT[,HOST:PORT][/PATH]`. The
strategies `fixed-window` and `sliding-window-counter` work. `moving-window` does not, because it
needs an atomic check and append on one ordered log of hits.
"""

from typing import Any

from limits import storage
from limits.aio import storage as async_storage
from limits.errors import ConfigurationError

from ._client import AsyncClient, Client
from ._errors import DayflyError
from ._limit_counters import LimitCounters, Periods

__all__ = ["AsyncDayflyStorage", "DayflyStorage"]


class DayflyStorage(storage.Storage, storage.SlidingWindowCounterSupport):
    """The blocking storage. Options other than `prefix` are the settings of its `client`."""

    STORAGE_SCHEME = ["dayfly+http", "dayfly+https"]  # noqa: RUF012

    def __init__(self, uri: str, wrap_exceptions: bool = False, prefix: str = "limits/", **settings: Any) -> None:
        super().__init__(uri, wrap_exceptions=wrap_exceptions)
        try:
            self.client = Client(_urls(uri), **settings)
            self._counters = LimitCounters(self.client._requester, prefix)
        except (TypeError, ValueError) as error:
            raise ConfigurationError(f"invalid Dayfly storage URI or options: {error}") from error

    @property
    def base_exceptions(self) -> type[Exception]:
        return DayflyError

    def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        return self.client._mode.run(self._counters.incr(key, expiry, amount))

    def get(self, key: str) -> int:
        return self.client._mode.run(self._counters.get(key))

    def get_expiry(self, key: str) -> float:
        return self.client._mode.run(self._counters.get_expiry(key))

    def clear(self, key: str) -> None:
        self.client._mode.run(self._counters.clear(key))

    def check(self) -> bool:
        return self.client._mode.run(self._counters.check())

    def reset(self) -> int:
        return self.client._mode.run(self._counters.reset())

    def acquire_sliding_window_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        return self.client._mode.run(self._counters.acquire_sliding_window_entry(key, limit, expiry, amount))

    def get_sliding_window(self, key: str, expiry: int) -> Periods:
        return self.client._mode.run(self._counters.get_sliding_window(key, expiry))

    def clear_sliding_window(self, key: str, expiry: int) -> None:
        self.client._mode.run(self._counters.clear_sliding_window(key, expiry))


class AsyncDayflyStorage(async_storage.Storage, async_storage.SlidingWindowCounterSupport):
    """The storage for `limits.aio`. Options other than `prefix` are the settings of its `client`."""

    STORAGE_SCHEME = ["async+dayfly+http", "async+dayfly+https"]  # noqa: RUF012

    def __init__(self, uri: str, wrap_exceptions: bool = False, prefix: str = "limits/", **settings: Any) -> None:
        super().__init__(uri, wrap_exceptions=wrap_exceptions)
        try:
            self.client = AsyncClient(_urls(uri), **settings)
            self._counters = LimitCounters(self.client._requester, prefix)
        except (TypeError, ValueError) as error:
            raise ConfigurationError(f"invalid Dayfly storage URI or options: {error}") from error

    @property
    def base_exceptions(self) -> type[Exception]:
        return DayflyError

    async def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        return await self.client._mode.run(self._counters.incr(key, expiry, amount))

    async def get(self, key: str) -> int:
        return await self.client._mode.run(self._counters.get(key))

    async def get_expiry(self, key: str) -> float:
        return await self.client._mode.run(self._counters.get_expiry(key))

    async def clear(self, key: str) -> None:
        await self.client._mode.run(self._counters.clear(key))

    async def check(self) -> bool:
        return await self.client._mode.run(self._counters.check())

    async def reset(self) -> int:
        return await self.client._mode.run(self._counters.reset())

    async def acquire_sliding_window_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        return await self.client._mode.run(self._counters.acquire_sliding_window_entry(key, limit, expiry, amount))

    async def get_sliding_window(self, key: str, expiry: int) -> Periods:
        return await self.client._mode.run(self._counters.get_sliding_window(key, expiry))

    async def clear_sliding_window(self, key: str, expiry: int) -> None:
        await self.client._mode.run(self._counters.clear_sliding_window(key, expiry))


def _urls(uri: str) -> list[str]:
    scheme, _, rest = uri.removeprefix("async+").removeprefix("dayfly+").partition("://")
    hosts, _, path = rest.partition("/")
    return [f"{scheme}://{host}/{path}" for host in hosts.split(",")]
