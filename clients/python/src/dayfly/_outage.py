"""A circuit breaker, so that pages do not wait for a database that is known to be down.

The JavaScript client has the same rules in `outage.js`.
"""

import math
import time
from collections.abc import Callable

from ._effects import Plan, Sleep, Spawn
from ._lock import LOCK

# How long all URLs must have failed. A restart that is quicker causes no error.
_OPEN_AFTER_SECONDS = 1.5
# Failures that are further apart do not belong to one outage, unless that is already known.
_GAP_SECONDS = 1
# An outage is forgotten after this long without a failure.
_MEMORY_SECONDS = 10
# The least time between probes, and how long after a probe's start a call still waits for it.
_PROBE_WAIT_SECONDS = 0.1
_PROBE_TIMEOUT_SECONDS = 2


class OutageDetector:
    def __init__(self, url_count: int) -> None:
        self._url_count = url_count
        # The indexes of the URLs that have failed since any replica last responded.
        self._failed: set[int] = set()
        self._first_at, self._last_at, self._probed_at = 0.0, -math.inf, -math.inf
        # The indexes of the URLs whose probe has not finished.
        self._probing: set[int] = set()
        # The latest failure.
        self.message = ""

    @property
    def is_known(self) -> bool:
        has_lasted = self._last_at - self._first_at >= _OPEN_AFTER_SECONDS
        is_recent = time.monotonic() - self._last_at < _MEMORY_SECONDS
        return len(self._failed) == self._url_count and has_lasted and is_recent

    def record_response(self) -> None:
        self._failed.clear()

    def record_silence(self, index: int, began: float, message: str) -> None:
        with LOCK:
            if began - self._last_at > _GAP_SECONDS and not self.is_known:
                self._failed.clear()
            if not self._failed:
                self._first_at = began
            self._failed.add(index)
            self._last_at, self.message = time.monotonic(), message

    def has_ended(self, probe: Callable[[int, float], Plan[object]]) -> Plan[bool]:
        """Waits briefly for a probe of each URL, which takes an index and a timeout."""
        with LOCK:
            # A probe never finishes if its process has forked or its event loop has closed.
            is_due = self._probe_age() > (_PROBE_TIMEOUT_SECONDS if self._probing else _PROBE_WAIT_SECONDS)
            if is_due:
                self._probed_at, self._probing = time.monotonic(), set(range(self._url_count))
        for index in range(self._url_count) if is_due else ():
            yield Spawn(self._probe(probe(index, _PROBE_TIMEOUT_SECONDS), index, self._probing))
        while self.is_known and self._probing and self._probe_age() < _PROBE_WAIT_SECONDS:
            yield Sleep(0.002)
        return not self.is_known

    def _probe_age(self) -> float:
        return time.monotonic() - self._probed_at

    def _probe(self, attempt: Plan[object], index: int, probing: set[int]) -> Plan[None]:
        try:
            yield from attempt
        except Exception:
            # The caller's token callback or transport has failed. A real call reports that.
            self.record_response()
        finally:
            probing.discard(index)
