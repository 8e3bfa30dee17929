"""Selects and deletes the cache entries that make room for a write. `eviction.js` has the same rules.

A large entry may be written until the store is `max_store_percent` full, and evicts only large entries.
Small ones may take that percentage of the room that other data leaves, and are evicted last.
"""

import math
import threading
import time
from collections.abc import Callable, Container
from dataclasses import dataclass, field
from typing import TypeVar
from weakref import WeakKeyDictionary

from ._cache_requests import CacheRequests, Change, deletion
from ._client import Client
from ._cluster import Request
from ._errors import DayflyError, Refused, ignoring

T = TypeVar("T")

SMALL_BYTES_MAX = 4096
DJANGO_PREFIX = "django-cache/"
_KEYV_PREFIX = "keyv/"
# An eviction lists the whole cache, so it frees this fraction to pay for many writes.
_EVICTED_FRACTION = 0.1
# How often one write evicts, if other processes keep taking the room.
_EVICTIONS_MAX = 16
# Each process remembers between this many and twice as many of its latest hits.
_HITS_KEPT = 4096
# How long a measurement of the other data is used.
_MEASUREMENT_SECONDS = 60
# If the access token may not read the store's size, small entries may take this much in any case.
_UNMEASURED_BYTES = 4 << 20
# After a listing that found nothing to evict, the next one waits this many times as long, or a second.
_PAUSE_FACTOR = 50

_prefixes_by_client: WeakKeyDictionary[Client, set[str]] = WeakKeyDictionary()


@dataclass
class _Candidate:
    """The keys of one entry."""

    name: str
    types: list[str] = field(default_factory=list)
    bytes: int = 0
    expires_at: float = math.inf
    is_counter: bool = False


class Eviction:
    """Keeps one cache within its share of the store."""

    def __init__(self, client: Client, requests: CacheRequests, prefix: str, percent: int) -> None:
        _prefixes_by_client.setdefault(client, set()).add(prefix)
        self._requests, self._prefix, self._percent = requests, prefix, percent
        # Only one thread evicts, since each would otherwise free room for all.
        self._lock = threading.Lock()
        self._hits, self._older_hits = set[str](), set[str]()
        # How full the store may be for a small entry, and until when that holds.
        self._small_percent, self._measured_until = percent, 0.0
        # The end of the pause, by whether the entry is small.
        self._paused_until = {False: 0.0, True: 0.0}

    def note_hit(self, name: str) -> None:
        if len(self._hits) >= _HITS_KEPT:
            self._hits, self._older_hits = set(), self._hits
        self._hits.add(name)

    def write(self, batch: list[Change], *, is_small: bool) -> None:
        """Sends a batch, and evicts entries until it fits. Raises `store_full` if it cannot fit."""

        def attempt() -> Refused | None:
            is_measured = is_small and time.monotonic() < self._measured_until
            percent = self._small_percent if is_measured else self._percent
            try:
                self._requests.write("/v1/batch", batch, {"prefer": f"store-percent={percent}"})
            except Refused as error:
                if error.code != "store_full":
                    raise
                return error
            self._paused_until[is_small] = 0
            return None

        if not (error := attempt()):
            return
        with self._lock:
            if time.monotonic() < self._paused_until[is_small]:
                raise error
            try:
                error = self._evict_for(attempt, is_small)
            except DayflyError:
                # The waiting threads must not run into the same timeout one after another.
                self._paused_until = dict.fromkeys((False, True), time.monotonic() + 1)
                raise
        if error:
            raise error

    def _evict_for(self, attempt: Callable[[], Refused | None], is_small: bool) -> Refused | None:
        for _ in range(_EVICTIONS_MAX):
            if not attempt():
                return None
            began = time.monotonic()
            candidates = _list_candidates(self._requests, self._prefix)
            excess = self._measure(candidates)
            # The measurement may admit the entry, or another process may have evicted meanwhile.
            if not (error := attempt()):
                return None
            hits = self._hits | self._older_hits
            if not (victims := _select(candidates, hits, excess, includes_small=is_small)):
                self._paused_until[is_small] = began + max((time.monotonic() - began) * _PAUSE_FACTOR, 1)
                return error
            _delete(self._requests, victims)
        return attempt()

    def _measure(self, candidates: list[_Candidate]) -> float:
        """Updates the percentage for small entries, and returns the bytes above that for large ones."""
        cached = sum(it.bytes for it in candidates)
        other_percent, excess = 100.0 if cached < _UNMEASURED_BYTES else 0.0, 0.0
        with ignoring("forbidden"):
            usage = self._requests.read(Request("GET", "/v1/status")).body["usage"]
            used = usage["data"] + usage["writers"] + usage["sequenced_keys"]
            other_percent = 100 * max(used - cached, 0) / usage["limit"]
            excess = max(used - usage["limit"] * self._percent / 100, 0)
        self._small_percent = min(math.ceil(self._percent + other_percent * (100 - self._percent) / 100), 100)
        self._measured_until = time.monotonic() + _MEASUREMENT_SECONDS
        return excess


def evicting_caches(client: Client, write: Callable[[], T]) -> T:
    """Runs a write that outranks cached data, such as a login. If the store is full, evicts and retries."""
    for count in range(_EVICTIONS_MAX):
        try:
            return write()
        except Refused as error:
            # If concurrent writes keep using up the room, they take all entries.
            fraction = _EVICTED_FRACTION if count < _EVICTIONS_MAX / 2 else 1
            if error.code != "store_full" or not _evict_from_all(client, fraction):
                raise
    return write()


def _evict_from_all(client: Client, fraction: float) -> bool:
    """Evicts from the client's caches and those with a default prefix. Returns whether it freed anything."""
    requests, candidates = CacheRequests(client, False, "accept"), list[_Candidate]()
    for prefix in {DJANGO_PREFIX, _KEYV_PREFIX, *_prefixes_by_client.get(client, ())}:
        with ignoring("forbidden"):
            candidates += _list_candidates(requests, prefix)
    victims = _select(candidates, (), 0, includes_small=True, fraction=fraction)
    with ignoring("forbidden"):
        _delete(requests, victims)
        return bool(victims)
    return False


def _list_candidates(requests: CacheRequests, prefix: str) -> list[_Candidate]:
    found: dict[str, _Candidate] = {}
    for key in requests.keys(prefix):
        # Keyv is also used for permanent data.
        if prefix == _KEYV_PREFIX and "expires_at" not in key:
            continue
        entry = found.setdefault(key["key"], _Candidate(key["key"]))
        entry.types.append(key["type"])
        entry.bytes += key["bytes"]
        if key["type"] == "lwwregister":
            entry.expires_at = key.get("expires_at", math.inf)
            entry.is_counter = isinstance(key.get("value"), int)
    return list(found.values())


def _select(
    candidates: list[_Candidate],
    hits: Container[str],
    excess: float,
    *,
    includes_small: bool,
    fraction: float = _EVICTED_FRACTION,
) -> list[_Candidate]:
    """Selects large entries, or small ones if there are no others."""

    def rank(entry: _Candidate) -> tuple[float, ...]:
        # Sizes count in powers of two, so that the deadline decides among similar entries.
        size_class = max(entry.bytes // 1024, 1).bit_length()
        return -size_class, entry.name in hits, entry.is_counter, entry.expires_at

    wanted = sum(it.bytes for it in candidates) * fraction
    if eligible := [it for it in candidates if it.bytes > SMALL_BYTES_MAX]:
        wanted += excess
    elif includes_small:
        eligible = candidates
    victims = []
    for entry in sorted(eligible, key=rank):
        victims.append(entry)
        if (wanted := wanted - entry.bytes) <= 0:
            break
    return victims


def _delete(requests: CacheRequests, victims: list[_Candidate]) -> None:
    requests.write_groups([deletion(type, it.name) for type in it.types] for it in victims)
