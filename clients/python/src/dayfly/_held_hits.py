"""Hits that a replica rejected with `busy`, late in a long broker outage.

They count in this process, and are sent with the key's next hit. The JavaScript client does the
same, in `held-hits.js`.
"""

from dataclasses import dataclass

from ._lock import LOCK

# The number of keys for which one client holds hits. Beyond it, the oldest key is forgotten.
_KEYS_MAX = 100_000


@dataclass
class Held:
    """Hits that no replica has, of which `sending` are in a request."""

    ends_at: int
    count: int = 0
    sending: int = 0


class HeldHits:
    """The held hits of one client, by the path of their key."""

    def __init__(self) -> None:
        self._all: dict[str, Held] = {}

    def get(self, path: str, now_ms: int) -> Held | None:
        with LOCK:
            held = self._all.get(path)
            if held and held.count > 0 and held.ends_at > now_ms:
                return held
            self.forget(path)
            return None

    def add(self, path: str, cost: int, ends_at: int, now_ms: int) -> Held:
        with LOCK:
            held = self._all[path] = self.get(path, now_ms) or Held(ends_at)
            held.count += cost
            if len(self._all) > _KEYS_MAX:
                del self._all[next(iter(self._all))]
            return held

    def forget(self, path: str) -> None:
        with LOCK:
            self._all.pop(path, None)
