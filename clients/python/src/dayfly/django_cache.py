"""A Django cache backend. Select it with `"BACKEND": "dayfly.django_cache.DayflyCache"`.

`LOCATION` holds one URL or several, and defaults to the setting `DAYFLY_URL`. `OPTIONS` holds any of
`prefix`, `fresh`, `outage` and `max_store_percent`, and the setting `DAYFLY_OPTIONS` the arguments of
`Client`.
"""

import logging
from collections.abc import Callable, Iterable, Sequence
from functools import cache
from typing import Any

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.exceptions import ImproperlyConfigured

from ._cache_entries import CacheEntries, Entry, TooLarge, encode, is_small
from ._client import Client
from ._django_client import configured_client
from ._errors import Refused
from ._values import TTL_SECONDS_MAX

__all__ = ["DayflyCache"]

_LOG = logging.getLogger("dayfly")


def _in_thread(name: str) -> Callable[..., Any]:
    """Returns the async version of a method."""

    async def method(self: BaseCache, *args: Any, **kwargs: Any) -> Any:
        return await sync_to_async(getattr(self, name))(*args, **kwargs)

    return method


class DayflyCache(BaseCache):
    """As with Redis, a call that the database cannot serve raises an error."""

    def __init__(self, location: str | Sequence[str], params: dict[str, Any]) -> None:
        super().__init__(params)
        self._urls = tuple(filter(None, location.split(",") if isinstance(location, str) else location))
        self._options = tuple(sorted(params.get("OPTIONS", {}).items()))

    @property
    def _entries(self) -> CacheEntries:
        # Django makes a backend for each thread and greenlet, and all of them share the connections.
        return _shared_entries(configured_client(self._urls), self._options)

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        entry = self._find(key, version)
        return entry.value if entry else default

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        names = {self.make_and_validate_key(key, version): key for key in keys}
        return {names[name]: entry.value for name, entry in self._entries.read(list(names)).items()}

    def has_key(self, key: Any, version: int | None = None) -> bool:
        return self._find(key, version) is not None

    def add(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        name, seconds = self.make_and_validate_key(key, version), self._seconds(timeout)
        if seconds == 0:
            return not self.has_key(key, version)
        return (stored := self._encode(key, value)) is not None and self._entries.add(name, stored, seconds)

    def set(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        self.set_many({key: value}, timeout, version)

    def set_many(self, data: dict[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> list[Any]:
        names, seconds = {self.make_and_validate_key(key, version): key for key in data}, self._seconds(timeout)
        if seconds == 0:
            self._entries.delete(names)
            return []
        encoded = {name: it for name, key in names.items() if (it := self._encode(key, data[key])) is not None}
        # Small values go first, since there may be room only for them.
        small = {name: it for name, it in encoded.items() if is_small(it)}
        self._entries.set(small, seconds)
        try:
            self._entries.set({name: it for name, it in encoded.items() if name not in small}, seconds)
        except Refused as error:
            if error.code != "store_full":
                raise
            _LOG.warning("cache: cannot store large values: %s", error)
            encoded = small
        # A value without room counts as evicted at once, so the previous one must not be served.
        failed = [name for name in names if name not in encoded]
        self._entries.delete(failed)
        return [names[name] for name in failed]

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        if (seconds := self._seconds(timeout)) == 0:
            return self.delete(key, version)
        if exists := self.has_key(key, version):
            self._entries.touch(self.make_key(key, version), seconds)
        return exists

    def incr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        if (entry := self._find(key, version)) is None:
            raise ValueError(f"Key {key!r} not found")
        if not isinstance(entry.stored, int):
            raise TypeError(f"the value of {key!r} is not a 64-bit integer")
        added = self._entries.increment(self.make_key(key, version), entry, delta)
        if added is None:
            raise ValueError(f"Key {key!r} not found")
        return entry.stored + added

    def delete(self, key: Any, version: int | None = None) -> bool:
        existed = self.has_key(key, version)
        self.delete_many([key], version)
        return existed

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        self._entries.delete([self.make_and_validate_key(key, version) for key in keys])

    def clear(self) -> None:
        self._entries.clear()

    # The inherited versions of these methods make one call per key, or are not atomic.

    aget_many = _in_thread("get_many")
    aset_many = _in_thread("set_many")
    adelete_many = _in_thread("delete_many")
    aincr = _in_thread("incr")

    def _seconds(self, timeout: Any) -> float | None:
        """Returns a TTL, None for none, or 0 for a value that expires at once."""
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return None if seconds is None else 0 if seconds <= 0 else min(max(seconds, 0.001), TTL_SECONDS_MAX)

    def _encode(self, key: Any, value: Any) -> int | str | None:
        """Returns None for a value that is too large."""
        try:
            return encode(value)
        except TooLarge as error:
            if not self._entries.has_warned_of_size:
                self._entries.has_warned_of_size = True
                _LOG.warning("cache: cannot store %r: %s; further values that are too large are not logged", key, error)
            return None

    def _find(self, key: Any, version: int | None) -> Entry | None:
        name = self.make_and_validate_key(key, version)
        return self._entries.read([name]).get(name)


@cache
def _shared_entries(client: Client, options: tuple[tuple[str, Any], ...]) -> CacheEntries:
    try:
        return CacheEntries(client, **dict(options))
    except (TypeError, ValueError) as error:
        raise ImproperlyConfigured(f"the OPTIONS of a Dayfly cache are invalid: {error}") from error
