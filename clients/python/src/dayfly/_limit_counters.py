"""The counters behind the blocking and asyncio storages for the `limits` package."""

import math
import time

from ._claims import EXCLUSIVE, HIT, READ, Access
from ._client import check_prefix
from ._cluster import Request
from ._drivers import Plan
from ._errors import DayflyError
from ._limiter import FixedWindow, limit_key
from ._requester import Requester

# The count and the remaining seconds of the previous period, and then those of the current one.
Periods = tuple[int, float, int, float]


class LimitCounters:
    def __init__(self, requester: Requester, prefix: str) -> None:
        check_prefix(prefix)
        self._requester, self._prefix = requester.lenient(), prefix

    def incr(self, key: str, expiry: int, amount: int) -> Plan[int]:
        if amount == 0:
            return (yield from self.get(key))
        slots, _ = yield from self._window(key, HIT, expiry).add(amount)
        return sum(slots.values())

    def get(self, key: str) -> Plan[int]:
        return self._count(self._window(key, READ))

    def get_expiry(self, key: str) -> Plan[float]:
        slots = yield from self._window(key, READ).read()
        return max(slots) / 1000 if slots else time.time()

    def clear(self, key: str) -> Plan[None]:
        return self._window(key, EXCLUSIVE).delete()

    def check(self) -> Plan[bool]:
        # Unlike the status, a read needs no rights beyond the prefix.
        try:
            yield from self.get("check")
        except DayflyError:
            return False
        return True

    def reset(self) -> Plan[int]:
        count, after = 0, None
        while True:
            query = {"prefix": self._prefix, "type": "pncounter", "after": after}
            page = (yield from self._requester.send(Request("GET", "/v1/data", query))).body
            for item in page["values"]:
                yield from self.clear(item["key"].removeprefix(self._prefix))
                count += 1
            if not (after := page.get("next")):
                return count

    def acquire_sliding_window_entry(self, key: str, limit: int, expiry: int, amount: int) -> Plan[bool]:
        previous, current, left = _periods(key, expiry)
        window = self._window(current, HIT, left + expiry)
        room = limit - math.floor((yield from self.get(previous)) * left / expiry)
        if (yield from self._count(window)) + amount > room:
            return False
        if amount == 0:
            return True
        slots, ends_at = yield from window.add(amount)
        if sum(slots.values()) <= room:
            return True
        # Concurrent hits have used up the limit since the read.
        yield from window.refund(amount, ends_at)
        return False

    def get_sliding_window(self, key: str, expiry: int) -> Plan[Periods]:
        previous, current, left = _periods(key, expiry)
        earlier = yield from self.get(previous)
        return earlier, left if earlier else 0.0, (yield from self.get(current)), left + expiry

    def clear_sliding_window(self, key: str, expiry: int) -> Plan[None]:
        for period in _periods(key, expiry)[:2]:
            yield from self.clear(period)

    def _count(self, window: FixedWindow) -> Plan[int]:
        return sum((yield from window.read()).values())

    def _window(self, key: str, access: Access, seconds: float = 60) -> FixedWindow:
        """`limits` passes no duration to a read, which needs one only if a counter has lost its TTL."""
        return FixedWindow(self._requester, limit_key(self._prefix, key), math.ceil(seconds * 1000), access)


def _periods(key: str, expiry: int) -> tuple[str, str, float]:
    """Returns the keys of the previous and the current period, and the seconds left of the latter."""
    number, elapsed = divmod(time.time(), expiry)
    return f"{key}/{int(number) - 1}", f"{key}/{int(number)}", expiry - elapsed
