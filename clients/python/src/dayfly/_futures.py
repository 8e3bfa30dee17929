"""Waits for asyncio futures, without the extra task and the races of `asyncio.wait_for`."""

import asyncio
from typing import Any


async def within(seconds: float, future: "asyncio.Future[Any]") -> Any:
    """Awaits a future, and fails it with TimeoutError after `seconds`."""
    timer = future.get_loop().call_later(seconds, settle, future, TimeoutError())
    try:
        return await future
    finally:
        timer.cancel()


def settle(future: "asyncio.Future[Any]", outcome: object) -> None:
    """Ends a call's wait, unless it has been cancelled or has timed out."""
    if future.done():
        return
    if isinstance(outcome, Exception):
        future.set_exception(outcome)
    else:
        future.set_result(outcome)
