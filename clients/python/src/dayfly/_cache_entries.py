"""Stores the entries of a cache.

An entry is up to three keys of one name. A register has its value, and a counter what was added to an
integer value since then. A write-once register marks the name as taken, which makes `add` atomic. All
three are created together and have the same deadline, so an increment needs no TTL of its own.
"""

import base64
import lzma
import pickle
import secrets
import zlib
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from ._cache_requests import CacheOutage, CacheRequests, Change, deletion, in_batches
from ._client import Client, check_integration
from ._cluster import Request, read_request
from ._errors import ignoring
from ._eviction import DJANGO_PREFIX, SMALL_BYTES_MAX, Eviction
from ._handles import segment
from ._limit_windows import limit_key
from ._values import Fresh

_TYPES = ("lwwregister", "pncounter", "ivar")
# The size limit of a value, less room for the quotes and the name of the encoding.
_VALUE_BYTES_MAX = 65_536 - 16
_COMPRESSED_BYTES_MAX = _VALUE_BYTES_MAX * 4 // 5
# What fits in base 64, less room for the pickle around it.
_QUICKLY_COMPRESSED_BYTES_MAX = _VALUE_BYTES_MAX * 3 // 4 - 256
# Bounds the time spent on a value that compresses very well.
_UNCOMPRESSED_BYTES_MAX = 4 << 20
_CHUNK_BYTES = 16 << 10
# A read may have 1,000 keys.
_NAMES_PER_READ = 500
# This many values of the maximum size fit in one response.
_LARGE_VALUES_PER_READ = 32
_INTEGER_MAX = 2**63
_ALIGNMENTS_MAX = 8


class TooLarge(Exception):
    """A value does not fit, even when it is compressed."""


@dataclass(frozen=True)
class Entry:
    # The value as it was set: an integer, or the text from `encode`.
    stored: int | str
    added: int
    expires_at: int | None

    @property
    def value(self) -> Any:
        return self.stored + self.added if isinstance(self.stored, int) else decode(self.stored)


@dataclass(frozen=True)
class _Call:
    """Is unpickled as the result of a call."""

    function: Callable[[bytes], object]
    argument: object

    def __reduce__(self) -> tuple[Callable[[bytes], object], tuple[object]]:
        return self.function, (self.argument,)


def encode(value: object) -> int | str:
    if type(value) is int and abs(value) < _INTEGER_MAX:
        return value
    data = pickle.dumps(value, pickle.HIGHEST_PROTOCOL)
    if len(data) * 4 / 3 < _VALUE_BYTES_MAX:
        return f"pickle:{base64.b64encode(data).decode()}"
    with suppress(TooLarge):
        # This pickle unpacks itself, so clients of every release can read it.
        packed = _compress(data, zlib.Z_BEST_SPEED, _QUICKLY_COMPRESSED_BYTES_MAX)
        return encode(_Call(pickle.loads, _Call(zlib.decompress, packed)))
    # Base 85 is much slower, but denser. It has no character that JSON escapes.
    return f"zlib:{base64.b85encode(_compress(data, zlib.Z_DEFAULT_COMPRESSION, _COMPRESSED_BYTES_MAX)).decode()}"


def _compress(data: bytes, level: int, bytes_max: int) -> bytes:
    """Raises `TooLarge` as soon as the output exceeds the limit, without reading the remaining input."""
    if len(data) > _UNCOMPRESSED_BYTES_MAX:
        raise TooLarge(f"it takes {len(data)} bytes, and the limit is {_UNCOMPRESSED_BYTES_MAX}")
    compressor, packed = zlib.compressobj(level), b""
    for start in range(0, len(data), _CHUNK_BYTES):
        packed += compressor.compress(data[start : start + _CHUNK_BYTES])
        if start + _CHUNK_BYTES >= len(data):
            packed += compressor.flush()
        if len(packed) >= bytes_max:
            raise TooLarge(f"its {len(data)} bytes do not compress to less than {bytes_max}")
    return packed


def decode(text: str) -> Any:
    name, _, encoded = text.partition(":")
    if name == "pickle":
        return pickle.loads(base64.b64decode(encoded))
    packed = base64.b85decode(encoded)
    # Version 0.2.0 also wrote LZMA.
    return pickle.loads(zlib.decompress(packed) if name == "zlib" else lzma.decompress(packed))


def is_small(stored: int | str) -> bool:
    return isinstance(stored, int) or len(stored) <= SMALL_BYTES_MAX


class CacheEntries:
    def __init__(
        self,
        client: Client,
        prefix: str = DJANGO_PREFIX,
        fresh: Fresh | None = None,
        outage: CacheOutage = "fail",
        max_store_percent: int = 80,
    ) -> None:
        check_integration(client, prefix)
        if type(max_store_percent) is not int or not 1 <= max_store_percent <= 100:
            raise ValueError(f"max_store_percent must be an integer from 1 to 100, not {max_store_percent!r}")
        self._prefix = prefix
        self._requests = CacheRequests(client, fresh, outage)
        self._eviction = Eviction(client, self._requests, prefix, max_store_percent)
        self.has_warned_of_size = False

    def read(self, keys: Sequence[str]) -> dict[str, Entry]:
        with ignoring("answer_too_large"):
            return self._read(keys, _NAMES_PER_READ)
        return self._read(keys, _LARGE_VALUES_PER_READ)

    def _read(self, keys: Sequence[str], per_request: int) -> dict[str, Entry]:
        found = {}
        for start in range(0, len(keys), per_request):
            some = keys[start : start + per_request]
            items = self._requests.read(_reading(map(self._name, some))).body["values"]
            for key, register, counter in zip(some, items[::2], items[1::2], strict=True):
                if "value" in register:
                    found[key] = Entry(register["value"], counter.get("value", 0), register.get("expires_at"))
                    self._eviction.note_hit(self._name(key))
        return found

    def add(self, key: str, stored: int | str, seconds: float | None) -> bool:
        with ignoring("already_set"):
            self._eviction.write(_creation(self._name(key), stored, seconds), is_small=is_small(stored))
            return True
        return False

    def set(self, entries: dict[str, int | str], seconds: float | None) -> None:
        def replacement(name: str, stored: int | str) -> list[Change]:
            return [deletion("ivar", name), *_creation(name, stored, seconds)]

        are_small = all(map(is_small, entries.values()))
        for batch in in_batches(replacement(self._name(key), stored) for key, stored in entries.items()):
            self._eviction.write(batch, is_small=are_small)

    def increment(self, key: str, entry: Entry, amount: int) -> int | None:
        """Returns the sum of all increments since the entry was set, or None if it no longer exists."""
        name, change = self._name(key), {"increment" if amount >= 0 else "decrement": abs(amount)}
        counter = self._requests.write(f"/v1/data/pncounter/{segment(name)}", change)
        if counter.get("expires_at") != entry.expires_at and not self._align_counter(name):
            return None
        return int(counter["value"] or 0)

    def touch(self, key: str, seconds: float | None) -> None:
        changes = [{"type": type, "key": self._name(key), "expire": True, "expires_in": seconds} for type in _TYPES]
        self._requests.write("/v1/batch", changes)

    def delete(self, keys: Iterable[str]) -> None:
        self._delete(map(self._name, keys))

    def clear(self) -> None:
        self._delete({item["key"] for item in self._requests.keys(self._prefix)})

    def _name(self, key: str) -> str:
        return limit_key(self._prefix, key)

    def _align_counter(self, name: str) -> bool:
        """Gives a counter the deadline of its register, and returns whether there is a register.

        An increment creates a counter without a TTL if the entry has just expired, or is from version 0.2.0.
        """
        for _ in range(_ALIGNMENTS_MAX):
            response = self._requests.read(_reading([name]))
            register, counter = response.body["values"]
            if "value" not in register:
                # The counter of an entry that was added since the read survives this.
                if context := response.headers.get("dayfly-context"):
                    self._requests.write("/v1/batch", [deletion("pncounter", name)], {"dayfly-observed": context})
                return False
            if "value" not in counter or counter.get("expires_at") == register.get("expires_at"):
                break
            # This may overwrite a concurrent `touch`, which the next read detects.
            change = {"type": "pncounter", "key": name, "expire": True, "expires_at": register.get("expires_at")}
            # The replica rejects a deadline that has passed since the read.
            with ignoring("bad_value"):
                self._requests.write("/v1/batch", [change])
        return True

    def _delete(self, names: Iterable[str]) -> None:
        self._requests.write_groups([deletion(type, name) for type in _TYPES] for name in names)


def _reading(names: Iterable[str]) -> Request:
    return read_request((type, name) for name in names for type in ("lwwregister", "pncounter"))


def _creation(name: str, stored: int | str, seconds: float | None) -> list[Change]:
    changes = [
        {"type": "ivar", "key": name, "set": secrets.token_hex(8), "expires_in": seconds},
        {"type": "lwwregister", "key": name, "set": stored, "expires_in": seconds},
        deletion("pncounter", name),
    ]
    if isinstance(stored, int):
        # An amount of 0 would not create the counter.
        changes += [
            {"type": "pncounter", "key": name, step: 1, "expires_in": seconds} for step in ("increment", "decrement")
        ]
    return changes
