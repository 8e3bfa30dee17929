"""Sequenced idempotency keys: a client id and a number.

A replica stores only the latest key per id, so each in-flight write needs a separate id. Later
writes reuse the id.
"""

import os
import secrets
import time
from collections import deque
from contextlib import suppress
from typing import NamedTuple

KEY = "idempotency-key"
RETRY = "dayfly-retry"
SEQUENCED = "dayfly-seq:"
# Ids idle for longer than this are discarded, since the process may have been restored from a
# snapshot and share them with a copy of itself.
_IDLE_MAX_SECONDS = 10


class Key(NamedTuple):
    client_id: str
    number: int
    # A child process must not continue the ids of its parent.
    process: int

    @property
    def text(self) -> str:
        return f"{SEQUENCED}{self.client_id}:{self.number}"


class KeySource:
    """Safe across threads without a lock, since `pop` and `append` of a deque are atomic."""

    def __init__(self) -> None:
        self._idle: deque[tuple[Key, float]] = deque()

    def take(self) -> Key:
        with suppress(IndexError):
            last, released_at = self._idle.pop()
            if last.process == os.getpid() and abs(time.time() - released_at) <= _IDLE_MAX_SECONDS:
                return last._replace(number=last.number + 1)
            self._idle.clear()
        return Key(secrets.token_urlsafe(12), 1, os.getpid())

    def release(self, key: Key) -> None:
        """Frees the id of a write that has succeeded without a repeated attempt."""
        self._idle.append((key, time.time()))
