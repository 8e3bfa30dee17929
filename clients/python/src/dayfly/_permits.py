"""Bounds the number of concurrent requests, and thereby that of connections."""

import asyncio
from collections import deque
from typing import NamedTuple

from ._futures import within

# The most concurrent requests of one lane.
REQUESTS_MAX = 64


class Lane(NamedTuple):
    """Requests that share a bound. A frozen replica or a slow broker holds up only its own lanes."""

    base: str
    # Whether the requests are writes or fresh reads.
    needs_broker: bool
    is_urgent: bool


class AsyncPermits:
    """A semaphore with a timeout, which serves its waiters in order."""

    def __init__(self, count: int) -> None:
        self._free = count
        self._waiters: deque[asyncio.Future[None]] = deque()

    async def acquire(self, timeout: float) -> bool:
        if self._free:
            self._free -= 1
            return True
        waiter = asyncio.get_running_loop().create_future()
        self._waiters.append(waiter)
        try:
            await within(timeout, waiter)
        except TimeoutError:
            return False
        except asyncio.CancelledError:
            if waiter.done() and not waiter.cancelled() and waiter.exception() is None:
                self.release()
            raise
        return True

    def release(self) -> None:
        while self._waiters:
            if not (waiter := self._waiters.popleft()).done():
                waiter.set_result(None)
                return
        self._free += 1
