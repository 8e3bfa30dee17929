"""A rate limiter."""

from dataclasses import dataclass, replace
from typing import Literal

from ._claims import EXCLUSIVE, HIT, READ, Access
from ._cluster import check_seconds
from ._effects import Plan
from ._limit_windows import FixedWindow, SlidingWindow, Slots, Window, limit_key, now_ms
from ._methods import Bound, M, call
from ._values import Fresh

Algorithm = Literal["fixed", "sliding"]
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
        slots, is_allowed = yield from self._window(id, HIT, fresh).add_within(cost, self._limit)
        return self._decide(slots, 0) if is_allowed else replace(self._decide(slots, cost), allowed=False)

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

    def _window(self, id: str, access: Access, fresh: Fresh | None = False) -> Window:
        if not isinstance(id, str):
            raise TypeError(f"the id to limit must be a str, not {id!r}")
        kind = FixedWindow if self._algorithm == "fixed" else SlidingWindow
        return kind(self._reader(fresh), limit_key(f"{self._name}/", id), self._window_ms, access)

    def _decide(self, slots: Slots, cost: int) -> LimitDecision:
        """Decides whether `cost` more hits fit beside those in `slots`."""
        now, used = now_ms(), sum(slots.values())
        remaining, excess, wait_ms = max(0, self._limit - used), used + cost - self._limit, 0
        for ends_at, count in sorted(slots.items()):
            if excess > 0:
                wait_ms = max(1, ends_at - now)
            excess -= count
        return LimitDecision(cost <= remaining, self._limit, remaining, max(slots, default=now), wait_ms / 1000)


def _check_positive(name: str, value: int) -> None:
    if not isinstance(value, int) or isinstance(value, bool) or value < 1:
        raise ValueError(f"{name} must be an integer above 0, not {value!r}")
