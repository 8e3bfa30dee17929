"""The blocking and asyncio drivers, which run plans.

A plan has at most one open request. The driver ends it before the next one, and when the plan
finishes.
"""

import asyncio
import inspect
import threading
import time
from collections.abc import AsyncGenerator, Coroutine, Generator, Sequence
from contextlib import ExitStack, closing, suppress
from typing import Any
from weakref import WeakSet

from ._effects import Acquire, Emit, Gather, GatheredCall, Plan, Resolve, Sleep, Spawn, StreamPlan, T, resume
from ._exchange import Exchange
from ._futures import within
from ._groups import CALLS_MAX, GroupedCall, GroupQueue, partition
from ._lock import LOCK
from ._order import CallOrder, Place, Turn, TurnQueue, await_turn
from ._pools import Pool, Pools


def _emit_result(plan: Plan[T]) -> StreamPlan[T]:
    yield Emit([(yield from plan)])


def _capture(plan: Plan[T]) -> Plan[T | Exception]:
    try:
        return (yield from plan)
    except Exception as error:
        return error


def _batches(calls: Sequence[T]) -> list[Sequence[T]]:
    """Divides the calls of a `gather`, so that the deadline of each starts only with its batch."""
    return [calls[start : start + CALLS_MAX] for start in range(0, len(calls), CALLS_MAX)]


class _Driver:
    def __init__(self, pools: Pools) -> None:
        self.pools = pools
        self.watches: WeakSet[Any] = WeakSet()

    def _shut(self) -> None:
        """Closes the watches, and rejects further requests unless the httpx client is the caller's."""
        with LOCK:
            for watch in list(self.watches):
                watch.close()
        self.pools.is_closed = True


class Blocking(_Driver):
    """The mode of a `Client` and its handles, as in `GCounter[Blocking]`."""

    def close(self) -> None:
        self._shut()
        self.pools.close(None)

    def run(self, plan: Plan[T]) -> T:
        [result] = self.iterate(_emit_result(plan))
        return result

    def iterate(self, plan: StreamPlan[T]) -> Generator[T, None, None]:
        with closing(self._steps(plan)) as steps:
            # A thread makes one call at a time, so it has its turn at once, and is sent alone.
            for step in steps:
                if isinstance(step, Emit):
                    yield from step.values

    def _gather(self, calls: Sequence[GatheredCall]) -> list[object]:
        """Advances each call whose turn has come to its next request, and sends those together."""
        runs = [self._steps(_emit_result(_capture(call.plan))) for call in calls]
        queue = TurnQueue([call.claims for call in calls])
        results: list[object] = [None] * len(runs)
        offers: dict[GroupedCall, int] = {}
        outcomes: dict[int, object] = dict.fromkeys(range(len(runs)))
        with ExitStack() as stack:
            for run in runs:
                stack.callback(run.close)
            while outcomes:
                for index, outcome in outcomes.items():
                    match step := runs[index].send(outcome):
                        case Emit([value]):
                            results[index] = value
                            queue.order.leave(queue.tickets[index])
                        case Turn():
                            queue.wait(index, step)
                        case GroupedCall():
                            queue.order.locate(queue.tickets[index], step)
                            offers[step] = index
                if not (outcomes := queue.take_due()):
                    outcomes, offers = self._send_groups(offers), {}
        return results

    def _send_groups(self, positions: dict[GroupedCall, int]) -> dict[int, object]:
        outcomes: dict[int, object] = {}
        for group in partition(positions):
            sent = self.run(_capture(group[-1].send(group))) if len(group) > 1 else None
            for index, call in enumerate(group):
                outcomes[positions[call]] = sent[index] if isinstance(sent, list) else sent
        return outcomes

    def _steps(self, plan: StreamPlan[T]) -> Generator[Emit[T] | GroupedCall | Turn, object, None]:
        """Performs the plan's effects, and leaves its values, turns and offers for a group to the caller."""
        result: object = None
        error: Exception | None = None
        exchange: Exchange | None = None
        try:
            while effect := resume(plan, result, error):
                result = error = None
                if isinstance(effect, Emit | GroupedCall | Turn):
                    result = yield effect
                    error = result if isinstance(result, Exception) else None
                    continue
                try:
                    match effect:
                        case Acquire():
                            if exchange:
                                exchange.close()
                            result = exchange = Exchange(self.pools.get(None), [])
                        case Sleep(seconds):
                            time.sleep(seconds)
                        case Spawn(other):
                            threading.Thread(target=self.run, args=(other,), name="dayfly-probe", daemon=True).start()
                        case Gather(_, calls):
                            result = [it for batch in _batches(calls) for it in self._gather(batch)]
                        case Resolve(callback):
                            result = callback()
                except Exception as raised:
                    # Only the plan knows whether a write was sent.
                    error = raised
        finally:
            if exchange:
                exchange.close()


class Asyncio(_Driver):
    """The mode of an `AsyncClient` and its handles, as in `GCounter[Asyncio]`."""

    def __init__(self, pools: Pools) -> None:
        super().__init__(pools)
        self._tasks: set[asyncio.Task[None]] = set()
        self._queues: dict[asyncio.AbstractEventLoop, GroupQueue] = {}
        self._orders: dict[object, CallOrder] = {}

    async def aclose(self) -> None:
        self._shut()
        loop = asyncio.get_running_loop()
        if tasks := [task for task in self._tasks.copy() if task.get_loop() is loop]:
            await asyncio.wait(tasks)
        if (pool := self.pools.find(loop)) and pool.closer:
            await pool.closer.aclose()

    def spawn(self, plan: Plan[None]) -> asyncio.Task[None]:
        """Runs a plan in the background. If it is a watch's, closing the watch must cancel the task."""
        return self._start(self.run(plan), "dayfly-watch")

    def _start(self, work: Coroutine[Any, Any, None], name: str = "dayfly-group") -> asyncio.Task[None]:
        task = asyncio.create_task(work, name=name)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def run(self, plan: Plan[T], place: Place | None = None) -> T:
        [result] = [result async for result in self.iterate(_emit_result(plan), place)]
        return result

    async def iterate(self, plan: StreamPlan[T], place: Place | None = None) -> AsyncGenerator[T, None]:
        place = place or Place(self._orders)
        result: object = None
        error: Exception | None = None
        exchange: Exchange | None = None
        closing: list[object] = []
        try:
            while effect := resume(plan, result, error):
                result = error = None
                if isinstance(effect, Emit):
                    # The caller may make other calls before it asks for the next value.
                    place.leave()
                    for item in effect.values:
                        yield item
                    continue
                try:
                    match effect:
                        case Acquire():
                            await _finish(exchange, closing)
                            result = exchange = Exchange(await self._pool(), closing)
                        case Turn(session, claims):
                            result = await await_turn(place.take(session, claims), effect)
                        case GroupedCall():
                            place.locate(effect)
                            result = await self._join_group(effect)
                        case Sleep(seconds):
                            await asyncio.sleep(seconds)
                        case Spawn(other):
                            self.spawn(other)
                        case Gather():
                            result = await self._gather(effect)
                        case Resolve(callback):
                            value = callback()
                            result = await value if inspect.isawaitable(value) else value
                        case _:
                            result = await effect
                except Exception as raised:
                    error = raised
        finally:
            place.leave()
            await _finish(exchange, closing)

    async def _gather(self, gather: Gather) -> list[object]:
        """All calls take their places at once, so that no later call gets between them."""
        places = {call: Place(self._orders) for call in gather.calls}
        results: list[object] = []
        try:
            for call, place in places.items():
                place.take(gather.session, call.claims)
            for batch in _batches(gather.calls):
                results += await asyncio.gather(*(self.run(_capture(call.plan), places[call]) for call in batch))
        finally:
            for place in places.values():
                place.leave()
        return results

    async def _join_group(self, call: GroupedCall) -> object:
        """Lets the other tasks that are ready make their calls, which then share a request."""
        loop = asyncio.get_running_loop()
        if loop not in self._queues:
            self._queues[loop] = GroupQueue(self.run, self._start)
            loop.call_soon(lambda: self._queues.pop(loop).send())
        return await within(call.limit, self._queues[loop].add(call))

    async def _pool(self) -> Pool:
        loop = asyncio.get_running_loop()
        pool = self.pools.get(loop)
        if not pool.closer and pool is self.pools.find(loop):
            pool.closer = self._close_with_loop(loop)
            await anext(pool.closer)
        return pool

    async def _close_with_loop(self, loop: asyncio.AbstractEventLoop) -> AsyncGenerator[None, None]:
        """Closes the connections of a loop at its end.

        asyncio has no shutdown hook, but `asyncio.run` closes suspended generators while the loop
        still works.
        """
        try:
            yield
        finally:
            await _finish(None, self.pools.close(loop))
            # A transport closes its socket in the next iteration of the loop.
            await asyncio.sleep(0)


async def _finish(exchange: Exchange | None, closing: list[object]) -> None:
    if exchange:
        exchange.close()
    while closing:
        if inspect.isawaitable(outcome := closing.pop()):
            with suppress(Exception):
                await outcome
