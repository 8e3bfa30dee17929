"""Stores the entries of a cache.

An entry is up to three keys of one name. A register has its value, and a counter what was added to an
integer value since then. A write-once register marks the name as taken, which makes `add` atomic.
"""

import base64
import lzma
import pickle
import secrets
import zlib
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from ._client import Client, check_integration
from ._cluster import Request
from ._errors import Refused
from ._handles import segment
from ._limiter import limit_key
from ._values import Fresh, to_json

Change = dict[str, Any]

_TYPES = ("lwwregister", "pncounter", "ivar")
# The size limit of a value, less room for the quotes and the name of the encoding.
_VALUE_BYTES_MAX = 65_536 - 16
# This many values of the maximum size fit in one response.
_NAMES_PER_READ = 32
# A batch must fit in one frame. A larger entry is sent alone.
_BATCH_BYTES = 32 << 10
# How many pages of entries one write may evict.
_EVICTIONS_MAX = 4
_INTEGER_MAX = 2**63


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


def encode(value: object) -> int | str:
    if type(value) is int and abs(value) < _INTEGER_MAX:
        return value
    data = pickle.dumps(value, pickle.HIGHEST_PROTOCOL)
    if len(data) * 4 / 3 < _VALUE_BYTES_MAX:
        return f"pickle:{base64.b64encode(data).decode()}"
    # LZMA is slower, but smaller. Base 85 has no character that JSON escapes.
    for name, compress in (("zlib", zlib.compress), ("lzma", lzma.compress)):
        if len(packed := compress(data)) * 5 / 4 < _VALUE_BYTES_MAX:
            return f"{name}:{base64.b85encode(packed).decode()}"
    raise TooLarge(f"it takes {len(packed)} bytes when compressed, and the limit is {_VALUE_BYTES_MAX * 4 // 5}")


def decode(text: str) -> Any:
    name, _, encoded = text.partition(":")
    if name == "pickle":
        return pickle.loads(base64.b64decode(encoded))
    packed = base64.b85decode(encoded)
    return pickle.loads(zlib.decompress(packed) if name == "zlib" else lzma.decompress(packed))


class CacheEntries:
    def __init__(
        self, client: Client, prefix: str = "django-cache/", fresh: Fresh | None = None, max_store_percent: int = 80
    ) -> None:
        check_integration(client, prefix)
        if type(max_store_percent) is not int or not 1 <= max_store_percent <= 100:
            raise ValueError(f"max_store_percent must be an integer from 1 to 100, not {max_store_percent!r}")
        self._client, self._prefix, self._store_percent = client, prefix, max_store_percent
        self._requester = client._requester.lenient().with_fresh(fresh)
        # Where the next eviction continues. Evictions go round the keys.
        self._evict_after: str | None = None

    def read(self, keys: Sequence[str]) -> dict[str, Entry]:
        found = {}
        for start in range(0, len(keys), _NAMES_PER_READ):
            some = keys[start : start + _NAMES_PER_READ]
            body = to_json([{"type": type, "key": self._name(key)} for key in some for type in _TYPES[:2]])
            items = self._send(Request("POST", "/v1/read", body=body))["values"]
            for key, register, counter in zip(some, items[::2], items[1::2], strict=True):
                if "value" in register:
                    found[key] = Entry(register["value"], counter.get("value", 0), register.get("expires_at"))
        return found

    def add(self, key: str, stored: int | str, seconds: float | None) -> bool:
        try:
            self._store(self._creation(self._name(key), stored, seconds))
        except Refused as error:
            if error.code != "already_set":
                raise
            return False
        return True

    def set(self, entries: dict[str, int | str], seconds: float | None) -> None:
        def replacement(name: str, stored: int | str) -> list[Change]:
            return [_deletion("ivar", name), *self._creation(name, stored, seconds)]

        for batch in _in_batches(replacement(self._name(key), stored) for key, stored in entries.items()):
            self._store(batch)

    def increment(self, key: str, entry: Entry, amount: int) -> int:
        """Returns the sum of all increments since the entry was set."""
        change = {"increment" if amount >= 0 else "decrement": abs(amount), "expires_at": entry.expires_at}
        return int(self._write(f"/v1/data/pncounter/{segment(self._name(key))}", change)["value"] or 0)

    def touch(self, key: str, seconds: float | None) -> None:
        changes = [{"type": type, "key": self._name(key), "expire": True, "expires_in": seconds} for type in _TYPES]
        self._write("/v1/batch", changes)

    def delete(self, keys: Iterable[str]) -> None:
        self._delete(map(self._name, keys))

    def clear(self) -> None:
        after = self._delete_page(None)
        while after:
            after = self._delete_page(after)

    def _name(self, key: str) -> str:
        return limit_key(self._prefix, key)

    def _creation(self, name: str, stored: int | str, seconds: float | None) -> list[Change]:
        return [
            {"type": "ivar", "key": name, "set": secrets.token_hex(8), "expires_in": seconds},
            {"type": "lwwregister", "key": name, "set": stored, "expires_in": seconds},
            _deletion("pncounter", name),
        ]

    def _store(self, batch: list[Change]) -> None:
        """Sends a batch. If the store is too full, evicts entries until it fits."""
        for evictions in range(_EVICTIONS_MAX + 1):
            try:
                self._write("/v1/batch", batch, {"prefer": f"store-percent={self._store_percent}"})
                return
            except Refused as error:
                if error.code != "store_full" or evictions == _EVICTIONS_MAX:
                    raise
            self._evict_after = self._delete_page(self._evict_after)

    def _delete_page(self, after: str | None) -> str | None:
        page = self._send(Request("GET", "/v1/keys", {"prefix": self._prefix, "after": after, "limit": 200}))
        self._delete({item["key"] for item in page["keys"]})
        return page.get("next")

    def _delete(self, names: Iterable[str]) -> None:
        for batch in _in_batches([_deletion(type, name) for type in _TYPES] for name in names):
            self._write("/v1/batch", batch)

    def _send(self, request: Request) -> dict[str, Any]:
        request.is_urgent = True
        return self._client._mode.run(self._requester.send(request)).body

    def _write(self, path: str, body: object, headers: dict[str, str] | None = None) -> dict[str, Any]:
        request = Request("POST", path, body=to_json(body), headers=headers or {}, is_urgent=True)
        return self._client._mode.run(self._requester.write(request, {"confirm": "best-effort"})).body


def _deletion(type: str, name: str) -> Change:
    return {"type": type, "key": name, "delete": True}


def _in_batches(groups: Iterable[list[Change]]) -> Iterator[list[Change]]:
    """Combines groups of changes into batches, without splitting any."""
    batch: list[Change] = []
    total = 0
    for group in groups:
        size = len(to_json(group).encode())
        if batch and total + size > _BATCH_BYTES:
            yield batch
            batch, total = [], 0
        batch += group
        total += size
    if batch:
        yield batch
