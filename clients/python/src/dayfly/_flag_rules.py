"""Evaluates a stored feature flag. `tests/fixtures/flags.json` keeps both clients in agreement."""

import hashlib
import math
from typing import Any, NamedTuple

_BUCKETS = 10_000


class Resolution(NamedTuple):
    value: Any
    reason: str
    variant: str = "default"


def evaluate(name: str, stored: Any, targeting_key: str | None) -> Resolution:
    """Raises ValueError for an invalid definition."""
    if not (isinstance(stored, dict) and "value" in stored):
        return Resolution(stored, "STATIC")
    if unknown := stored.keys() - {"value", "overrides", "rollout"}:
        raise ValueError(f"a definition has only value, overrides and rollout, not {min(unknown)!r}")
    overrides, shares = stored.get("overrides", {}), _shares(stored.get("rollout", []))
    if not isinstance(overrides, dict):
        raise ValueError("overrides must be an object that maps targeting keys to values")
    if targeting_key:
        if targeting_key in overrides:
            return Resolution(overrides[targeting_key], "TARGETING_MATCH", "override")
        digest = hashlib.sha256(f"{name}\0{targeting_key}".encode()).digest()
        bucket = int.from_bytes(digest[:4], "big") % _BUCKETS
        for number, (end, value) in enumerate(shares, 1):
            if bucket < end:
                return Resolution(value, "SPLIT", f"rollout-{number}")
    return Resolution(stored["value"], "DEFAULT" if overrides or shares else "STATIC")


def _shares(rollout: object) -> list[tuple[int, Any]]:
    """Returns the end of each entry's range of buckets, with its value."""
    if not isinstance(rollout, list):
        raise ValueError("rollout must be an array")
    shares, end = [], 0
    for entry in rollout:
        if not (isinstance(entry, dict) and entry.keys() == {"percent", "value"}):
            raise ValueError("each entry of rollout must have exactly the keys percent and value")
        percent = entry["percent"]
        if type(percent) not in (int, float) or not 0 <= percent <= 100:
            raise ValueError(f"percent must be a number from 0 to 100, not {percent!r}")
        end += math.floor(percent * 100 + 0.5)
        shares.append((end, entry["value"]))
    if end > _BUCKETS:
        raise ValueError("the percentages of rollout add up to more than 100")
    return shares
