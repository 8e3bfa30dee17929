"""Counts hits per time window. The JavaScript client stores the same data, in `counts.js`.

Late in a long broker outage, a replica rejects hits with `busy`. They are then held: they count in
this process, and are sent with the key's next hit.
"""

import hashlib
import math
import time
from abc import ABC, abstractmethod
from dataclasses import dataclass
from typing import Any, NamedTuple

from ._claims import Access, Claims, KeyName
from ._cluster import Request
from ._effects import Plan
from ._errors import Unavailable, ignoring
from ._handles import NAME_BYTES_MAX, segment
from ._lock import LOCK
from ._requester import Requester
from ._values import to_json

# Numbers of hits by the time at which they stop counting, in milliseconds since the Unix epoch.
Slots = dict[int, int]
# The number of slots in a sliding window.
_SLOTS = 10
# Hits that would count this much longer than a window were counted with a longer one.
_SKEW_MS = 5000
# The number of keys that each table of a client remembers.
_KEYS_MAX = 100_000


@dataclass
class _Held:
    """Hits that no replica has, of which `sending` are in a request."""

    ends_at: int
    count: int = 0
    sending: int = 0


class Addition(NamedTuple):
    """The slots after a hit, and the end of the slot that holds it unless it was skipped."""

    slots: Slots
    ends_at: int
    is_skipped: bool = False


class Window(ABC):
    type: str

    def __init__(self, requester: Requester, key: str, window_ms: int, access: Access) -> None:
        """`access` is that of the whole call, which keeps one turn for all its requests."""
        self.path = f"/v1/data/{self.type}/{segment(key)}"
        self._claims: Claims | None = Claims({KeyName(self.type, key): access})
        self._requester, self._window_ms = requester, window_ms
        self._all_held: dict[str, _Held] = requester.cluster.held_hits

    def read(self) -> Plan[Slots]:
        return self._with_held((yield from self._read()))

    def add(self, cost: int, limit: int | None = None) -> Plan[Addition]:
        """Counts a hit. The replica skips it if it does not fit in `limit`."""
        with LOCK:
            held = self._held() or _Held(0)
            unsent, sent = held.count - held.sending, 0
            held.sending += unsent
        try:
            prefer = None if limit is None else f"if-at-most={max(0, limit - cost - unsent)}"
            added = yield from self._add(cost + unsent, prefer)
            sent = 0 if added.is_skipped else unsent
        except Unavailable as error:
            if error.code != "busy":
                raise
            slots = yield from self._read()
            added = Addition(slots, self._hold(cost, max(slots, default=now_ms() + self._window_ms)))
        finally:
            with LOCK:
                held.sending -= unsent
                held.count -= sent
        return added._replace(slots=self._with_held(added.slots))

    def add_within(self, cost: int, limit: int) -> Plan[tuple[Slots, bool]]:
        """Counts a hit if it fits in the limit. Returns the slots, and whether it was counted."""
        slots, ends_at, is_skipped = yield from self.add(cost, limit)
        if is_skipped or sum(slots.values()) <= limit:
            return slots, not is_skipped
        # A replica's check misses held hits, and a retry may return those of other replicas. The
        # hit has taken effect, so its refund need not wait for those of earlier hits.
        self._claims = None
        yield from self._refund(cost, ends_at)
        return {at: count - cost if at == ends_at else count for at, count in slots.items()}, False

    def delete(self) -> Plan[None]:
        self._all_held.pop(self.path, None)
        yield from self._write("DELETE", None)

    @abstractmethod
    def _read(self) -> Plan[Slots]: ...

    @abstractmethod
    def _add(self, cost: int, prefer: str | None) -> Plan[Addition]: ...

    @abstractmethod
    def _change(self, ends_at: int, **change: int) -> Plan[int]:
        """Changes the count of a slot, and returns it."""

    def _refund(self, cost: int, ends_at: int) -> Plan[None]:
        with LOCK:
            if (held := self._held()) and held.count - held.sending >= cost:
                held.count -= cost
                return
        # A replica rejects a deadline that has passed.
        with ignoring("busy", "bad_value"):
            # If the key has been reset since the hit, a negative count would allow extra hits.
            if (yield from self._change(ends_at, decrement=cost)) < 0:
                yield from self._change(ends_at, increment=cost)

    def _held(self) -> _Held | None:
        held = self._all_held.get(self.path)
        return held if held and held.count > 0 and held.ends_at > now_ms() else None

    def _hold(self, cost: int, ends_at: int) -> int:
        with LOCK:
            held = self._held() or _Held(ends_at)
            held.count += cost
            remember(self._all_held, self.path, held)
        return held.ends_at

    def _with_held(self, slots: Slots) -> Slots:
        held = self._held()
        return slots | {held.ends_at: slots.get(held.ends_at, 0) + held.count} if held else slots

    def _get(self) -> Plan[dict[str, Any]]:
        request = Request("GET", self.path, is_urgent=True, claims=self._claims)
        return (yield from self._requester.send(request)).body

    def _post(self, prefer: str | None = None, /, **operation: object) -> Plan[dict[str, Any]]:
        return self._write("POST", to_json(operation), prefer)

    def _write(self, method: str, body: str | None, prefer: str | None = None) -> Plan[dict[str, Any]]:
        headers = {"prefer": prefer} if prefer else {}
        request = Request(method, self.path, body=body, headers=headers, is_urgent=True, claims=self._claims)
        return (yield from self._requester.write(request, {"confirm": "best-effort"})).body


class FixedWindow(Window):
    """One counter, whose TTL starts with the first hit."""

    type = "pncounter"

    def _read(self) -> Plan[Slots]:
        return (yield from self._slots_of((yield from self._get())))

    def _slots_of(self, body: dict[str, Any]) -> Plan[Slots]:
        if body.get("value", 0) <= 0:
            return {}
        # A race with a deletion can remove the TTL, and a full counter would then stay full forever.
        if "expires_at" not in body:
            yield from self._post(expire=True, expires_in=self._window_ms / 1000, ttl_if_none=True)
        ends_at = yield from self._shortened(body.get("expires_at", now_ms() + self._window_ms))
        return {ends_at: body["value"]}

    def _add(self, cost: int, prefer: str | None) -> Plan[Addition]:
        body = yield from self._post(prefer, increment=cost, expires_in=self._window_ms / 1000, ttl_if_none=True)
        if body.get("skipped"):
            slots = yield from self._slots_of(body)
            return Addition(slots, max(slots), is_skipped=True)
        # The response to a retry has no value if the window has ended since the first attempt.
        ends_at = yield from self._shortened(body.get("expires_at", now_ms()))
        return Addition({ends_at: max(cost, body["value"] or 0)}, ends_at)

    def _change(self, ends_at: int, **change: int) -> Plan[int]:
        # A deadline in the past keeps a refund out of the next window.
        return (yield from self._post(**change, expires_at=ends_at, ttl_if_none=True))["value"] or 0

    def _shortened(self, ends_at: int) -> Plan[int]:
        """Applies this window to a counter that began with a longer one, and returns its end."""
        # With a relative TTL, a client whose clock is slow would extend the window with every hit.
        latest = now_ms() + self._window_ms
        if ends_at <= latest + _SKEW_MS:
            return ends_at
        with ignoring("bad_value"):
            yield from self._post(expire=True, expires_at=latest)
        return latest


class SlidingWindow(Window):
    """A map with one counter per slot, named by the slot's end. TTLs only remove old slots."""

    type = "map"

    @property
    def _slot_ms(self) -> int:
        return math.ceil(self._window_ms / _SLOTS)

    def _read(self) -> Plan[Slots]:
        return _slots_within((yield from self._get()), self._current_ends())

    def _add(self, cost: int, prefer: str | None) -> Plan[Addition]:
        ends_at = math.ceil(now_ms() / self._slot_ms) * self._slot_ms + self._window_ms
        ends = self._current_ends()
        ceiling = prefer and f"{prefer}, count-fields={ends[0]}-{ends[-1]}"
        body = yield from self._update(ends_at, {"increment": cost}, ceiling)
        return Addition(_slots_within(body, ends), ends_at, body.get("skipped", False))

    def _change(self, ends_at: int, **change: int) -> Plan[int]:
        return _counts((yield from self._update(ends_at, change))).get(ends_at, 0)

    def _update(self, ends_at: int, change: dict[str, int], prefer: str | None = None) -> Plan[dict[str, Any]]:
        ttl = {"expires_in": (self._window_ms + self._slot_ms) / 1000, "ttl_if_none": True}
        return self._post(prefer, update={str(ends_at): {"type": "pncounter", **change, **ttl}})

    def _current_ends(self) -> range:
        """Returns the range of the ends of the slots that count now."""
        now = now_ms()
        return range(now + 1, now + self._window_ms + self._slot_ms + _SKEW_MS + 1)


def _slots_within(body: dict[str, Any], ends: range) -> Slots:
    return {ends_at: count for ends_at, count in _counts(body).items() if count > 0 and ends_at in ends}


def _counts(body: dict[str, Any]) -> Slots:
    return {int(name): field.get("pncounter", 0) for name, field in body.get("value", {}).items() if name.isdecimal()}


def limit_key(prefix: str, id: str) -> str:
    """Returns the key that counts an id's hits. An id that does not fit in a key is hashed."""
    if len((prefix + id).encode()) <= NAME_BYTES_MAX:
        return prefix + id
    return f"{prefix}sha256:{hashlib.sha256(id.encode()).hexdigest()}"


def remember(table: dict[Any, Any], key: object, value: object) -> None:
    """Sets an entry, and forgets the oldest one if the table is full."""
    with LOCK:
        table[key] = value
        if len(table) > _KEYS_MAX:
            del table[next(iter(table))]


def now_ms() -> int:
    return time.time_ns() // 1_000_000
