"""The fixed windows that a client has found full, whose hits it rejects without a write."""

from ._lock import LOCK

# Beyond this number, the oldest key is forgotten.
_KEYS_MAX = 10_000


class FullWindows:
    def __init__(self) -> None:
        # When each window ends, in milliseconds since the Unix epoch.
        self._ends: dict[str, int] = {}

    def has(self, key: str, now_ms: int) -> bool:
        return now_ms < self._ends.get(key, 0)

    def add(self, key: str, ends_at: int) -> None:
        with LOCK:
            self._ends[key] = ends_at
            if len(self._ends) > _KEYS_MAX:
                del self._ends[next(iter(self._ends))]

    def forget(self, key: str) -> None:
        with LOCK:
            self._ends.pop(key, None)
