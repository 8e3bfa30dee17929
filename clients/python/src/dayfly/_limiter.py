"""A rate limiter. The JavaScript client stores the same data, in `windows.js`."""

import hashlib
import math
import time
from abc import ABC, abstractmethod
from dataclasses import dataclass, replace
from typing import Any, Literal

from ._claims import EXCLUSIVE, HIT, READ, Access, Claims, KeyName
from ._cluster import Request, check_seconds
from ._drivers import Plan
from ._errors import Refused, Unavailable
from ._handles import NAME_BYTES_MAX, segment
from ._held_hits import Held
from ._lock import LOCK
from ._methods import Bound, M, call
from ._requester import Requester
from ._values import Fresh, to_json

Algorithm = Literal["fixed", "sliding"]
# Numbers of hits by the time at which they stop counting, in milliseconds since the Unix epoch.
_Slots = dict[int, int]
# The number of slots in a sliding window.
_SLOTS = 10
# Hits that would count this much longer than a window were counted with a longer one.
_SKEW_MS = 5000
# Beyond this number of limiters, which an application may create for each tenant, none is recorded.
_LIMITERS_MAX = 10_000


@dataclass(frozen=True)
class LimitDecision:
    """Whether a hit fits in the limit. The object is true if it does.

    `reset_at` is when the whole limit is available again, in milliseconds since the Unix epoch.
    `retry_after` is the number of seconds until a rejected hit would fit.
    """

    allowed: bool
    limit: int
    remaining: int
    reset_at: int
    retry_after: float

    def __bool__(self) -> bool:
        return self.allowed


class _Window(ABC):
    type: str

    def __init__(self, requester: Requester, key: str, window_ms: int, access: Access) -> None:
        """`access` is that of the whole call, which keeps one turn for all its requests."""
        self.key, self.is_fresh = key, bool(requester.fresh)
        self._claims = Claims({KeyName(self.type, key): access})
        self._requester, self._window_ms = requester, window_ms
        self._path = f"/v1/data/{self.type}/{segment(key)}"
        self._held = requester.cluster.held_hits

    def read(self) -> Plan[_Slots]:
        return self._with_held((yield from self._read()))

    def add(self, cost: int) -> Plan[tuple[_Slots, int]]:
        """Returns the slots after the hit, and the end of the slot that holds it."""
        with LOCK:
            held = self._held.get(self._path, _now_ms()) or Held(0)
            unsent, sent = held.count - held.sending, 0
            held.sending += unsent
        try:
            slots, ends_at = yield from self._add(cost + unsent)
            sent = unsent
        except Unavailable as error:
            if error.code != "busy":
                raise
            slots = yield from self._read()
            now = _now_ms()
            ends_at = self._held.add(self._path, cost, max(slots, default=now + self._window_ms), now).ends_at
        finally:
            with LOCK:
                held.sending -= unsent
                held.count -= sent
        return self._with_held(slots), ends_at

    def refund(self, cost: int, ends_at: int) -> Plan[None]:
        with LOCK:
            held = self._held.get(self._path, _now_ms())
            if held and held.count - held.sending >= cost:
                held.count -= cost
                return
        try:
            yield from self._refund(cost, ends_at)
        except Unavailable as error:
            if error.code != "busy":
                raise

    def delete(self) -> Plan[None]:
        self._held.forget(self._path)
        yield from self._write("DELETE", None)

    @abstractmethod
    def _read(self) -> Plan[_Slots]: ...

    @abstractmethod
    def _add(self, cost: int) -> Plan[tuple[_Slots, int]]: ...

    @abstractmethod
    def _refund(self, cost: int, ends_at: int) -> Plan[None]: ...

    def _with_held(self, slots: _Slots) -> _Slots:
        held = self._held.get(self._path, _now_ms())
        return slots | {held.ends_at: slots.get(held.ends_at, 0) + held.count} if held else slots

    def _get(self) -> Plan[dict[str, Any]]:
        return (yield from self._requester.send(Request("GET", self._path, is_urgent=True, claims=self._claims))).body

    def _post(self, **operation: object) -> Plan[dict[str, Any]]:
        return self._write("POST", to_json(operation))

    def _write(self, method: str, body: str | None) -> Plan[dict[str, Any]]:
        request = Request(method, self._path, body=body, is_urgent=True, claims=self._claims)
        return (yield from self._requester.write(request, {"confirm": "best-effort"})).body


class FixedWindow(_Window):
    """One counter, whose TTL starts with the first hit."""

    type = "pncounter"

    def _read(self) -> Plan[_Slots]:
        body = yield from self._get()
        if body.get("value", 0) <= 0:
            return {}
        # A race with a deletion can remove the TTL, and a full counter would then stay full forever.
        if "expires_at" not in body:
            yield from self._post(expire=True, expires_in=self._window_ms / 1000, ttl_if_none=True)
        ends_at = yield from self._shortened(body.get("expires_at", _now_ms() + self._window_ms))
        return {ends_at: body["value"]}

    def _add(self, cost: int) -> Plan[tuple[_Slots, int]]:
        body = yield from self._post(increment=cost, expires_in=self._window_ms / 1000, ttl_if_none=True)
        # The response to a retry has no value if the window has ended since the first attempt.
        ends_at = yield from self._shortened(body.get("expires_at", _now_ms()))
        return {ends_at: max(cost, body["value"] or 0)}, ends_at

    def _refund(self, cost: int, ends_at: int) -> Plan[None]:
        # A deadline in the past keeps the refund out of the next window.
        return self._post_unless_past(decrement=cost, expires_at=ends_at, ttl_if_none=True)

    def _shortened(self, ends_at: int) -> Plan[int]:
        """Applies this window to a counter that began with a longer one, and returns its end."""
        # With a relative TTL, a client whose clock is slow would extend the window with every hit.
        latest = _now_ms() + self._window_ms
        if ends_at <= latest + _SKEW_MS:
            return ends_at
        yield from self._post_unless_past(expire=True, expires_at=latest)
        return latest

    def _post_unless_past(self, **operation: object) -> Plan[None]:
        try:
            yield from self._post(**operation)
        except Refused as error:
            # A replica rejects a deadline that has passed.
            if error.code != "bad_value":
                raise


class _SlidingWindow(_Window):
    """A map with one counter per slot, named by the slot's end. TTLs only remove old slots."""

    type = "map"

    @property
    def _slot_ms(self) -> int:
        return math.ceil(self._window_ms / _SLOTS)

    def _read(self) -> Plan[_Slots]:
        return self._current_slots((yield from self._get()))

    def _add(self, cost: int) -> Plan[tuple[_Slots, int]]:
        ends_at = math.ceil(_now_ms() / self._slot_ms) * self._slot_ms + self._window_ms
        return self._current_slots((yield from self._update(ends_at, increment=cost))), ends_at

    def _refund(self, cost: int, ends_at: int) -> Plan[None]:
        yield from self._update(ends_at, decrement=cost)

    def _update(self, ends_at: int, **change: int) -> Plan[dict[str, Any]]:
        ttl = {"expires_in": (self._window_ms + self._slot_ms) / 1000, "ttl_if_none": True}
        return self._post(update={str(ends_at): {"type": "pncounter", **change, **ttl}})

    def _current_slots(self, body: dict[str, Any]) -> _Slots:
        now, fields = _now_ms(), body.get("value", {})
        latest = now + self._window_ms + self._slot_ms + _SKEW_MS
        slots = {int(name): field.get("pncounter", 0) for name, field in fields.items() if name.isdecimal()}
        return {ends_at: count for ends_at, count in slots.items() if count > 0 and now < ends_at <= latest}


class Limiter(Bound[M]):
    """Limits the hits per id, such as a user or an address. The limit is soft across replicas."""

    def __init__(self, owner: Bound[M], name: str, limit: int, window: float, algorithm: Algorithm) -> None:
        if not (isinstance(name, str) and name):
            raise ValueError("a limiter's name must be a non-empty str")
        if algorithm not in ("fixed", "sliding"):
            raise ValueError(f'algorithm must be "fixed" or "sliding", not {algorithm!r}')
        _check_positive("limit", limit)
        check_seconds("window", window)
        self._mode, self._requester = owner._mode, replace(owner._requester, is_lenient=True)
        self._name, self._limit, self._algorithm = name, limit, algorithm
        self._window_ms = max(1, round(window * 1000))
        windows = self._requester.cluster.limiter_windows
        record = windows.setdefault if len(windows) < _LIMITERS_MAX else windows.get
        if record((name, algorithm), self._window_ms) != self._window_ms:
            raise ValueError(f"a limiter named {name} exists with another window; give each limit its own name")

    @call
    def hit(self, id: str, *, cost: int = 1, fresh: Fresh | None = None) -> Plan[LimitDecision]:
        """Counts a hit if it fits in the limit. A rejected hit is not counted."""
        self._check_cost(cost)
        window = self._window(id, HIT, fresh)
        decision = self._decide((yield from window.read()), cost) if self._must_read_first(window, cost) else None
        if decision is None or decision.allowed:
            decision = yield from self._count(self._window(id, HIT), cost)
        if self._algorithm == "fixed" and decision.remaining == 0:
            self._requester.cluster.full_windows.add(window.key, decision.reset_at)
        else:
            self._requester.cluster.full_windows.forget(window.key)
        return decision

    def _must_read_first(self, window: _Window, cost: int) -> bool:
        """A read keeps a rejected hit from being counted until its refund.

        That count changes no decision if a fixed window is already full, so only a flood of such
        hits needs the read, to avoid writes.
        """
        if self._algorithm != "fixed" or cost > 1 or window.is_fresh:
            return True
        return self._requester.cluster.full_windows.has(window.key, _now_ms())

    def _count(self, window: _Window, cost: int) -> Plan[LimitDecision]:
        slots, ends_at = yield from window.add(cost)
        if sum(slots.values()) <= self._limit:
            return self._decide(slots, 0)
        # Other hits have used up the limit.
        yield from window.refund(cost, ends_at)
        if ends_at in slots:
            slots[ends_at] -= cost
        return self._decide(slots, cost)

    @call
    def peek(self, id: str, *, cost: int = 1, fresh: Fresh | None = None) -> Plan[LimitDecision]:
        """Returns whether a hit would be allowed, without counting it."""
        self._check_cost(cost)
        return self._decide((yield from self._window(id, READ, fresh).read()), cost)

    @call
    def reset(self, id: str) -> Plan[None]:
        """Forgets the hits of this id."""
        return self._window(id, EXCLUSIVE).delete()

    def _check_cost(self, cost: int) -> None:
        _check_positive("cost", cost)
        if cost > self._limit:
            raise ValueError(f"a cost of {cost} can never fit in the limit of {self._limit}")

    def _window(self, id: str, access: Access, fresh: Fresh | None = False) -> FixedWindow | _SlidingWindow:
        if not isinstance(id, str):
            raise TypeError(f"the id to limit must be a str, not {id!r}")
        kind = FixedWindow if self._algorithm == "fixed" else _SlidingWindow
        return kind(self._reader(fresh), limit_key(f"{self._name}/", id), self._window_ms, access)

    def _decide(self, slots: _Slots, cost: int) -> LimitDecision:
        """Decides whether `cost` more hits fit beside those in `slots`."""
        now, used = _now_ms(), sum(slots.values())
        remaining, excess, wait_ms = max(0, self._limit - used), used + cost - self._limit, 0
        for ends_at, count in sorted(slots.items()):
            if excess > 0:
                wait_ms = max(1, ends_at - now)
            excess -= count
        return LimitDecision(cost <= remaining, self._limit, remaining, max(slots, default=now), wait_ms / 1000)


def limit_key(prefix: str, id: str) -> str:
    """Returns the key that counts an id's hits. An id that does not fit in a key is hashed."""
    if len((prefix + id).encode()) <= NAME_BYTES_MAX:
        return prefix + id
    return f"{prefix}sha256:{hashlib.sha256(id.encode()).hexdigest()}"


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def _check_positive(name: str, value: int) -> None:
    if not isinstance(value, int) or isinstance(value, bool) or value < 1:
        raise ValueError(f"{name} must be an integer above 0, not {value!r}")
