"""The blocking and asyncio drivers, which perform all I/O.

The rest of the client is written as plans: generators that yield effects and receive their results.
A plan has at most one open response. The driver closes it at the end of its body, after an error,
before the next request and when the plan finishes.
"""

import asyncio
import inspect
import threading
import time
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from typing import Any, Generic, Protocol, TypeAlias, TypeVar
from weakref import WeakSet

import httpx

from ._claims import Claims
from ._connections import Pool
from ._direct import DefaultClient, DirectRequest, DirectResponse
from ._direct_async import AsyncDirectResponse, DefaultAsyncClient
from ._exchange import Exchange
from ._futures import within
from ._groups import CALLS_MAX, GroupedCall, GroupQueue, partition
from ._lock import LOCK
from ._order import CallOrder, Place, Turn, TurnQueue, await_turn
from ._permits import AsyncPermits, Lane
from ._pools import Pools, default_factory

T = TypeVar("T")
Response: TypeAlias = httpx.Response | DirectResponse | AsyncDirectResponse


class Acquire:
    """Results in the httpx client for this process and event loop, for reading its settings."""


@dataclass
class Connect:
    """Results in the httpx client for one request, once its lane has room.

    Raises TimeoutError after `seconds`. A request without a lane does not wait.
    """

    lane: Lane | None
    seconds: float


@dataclass
class Open:
    """Sends a request. Results in the response with its body unread."""

    http: Any
    request: httpx.Request | DirectRequest

    def send(self) -> Any:
        """With an asyncio client, the result must be awaited."""
        if isinstance(self.request, DirectRequest):
            return self.http.send_direct(self.request)
        return self.http.send(self.request, stream=True)


class Receive:
    """Results in the next chunk of the body, or None at its end."""


@dataclass
class Sleep:
    seconds: float


@dataclass
class Spawn:
    """Runs another plan in the background. It must end soon, and raise nothing."""

    plan: "Plan[None]"


@dataclass(eq=False)
class GatheredCall:
    plan: "Plan[Any]"
    # The claims with which the plan asks for its turn.
    claims: Claims


@dataclass
class Gather:
    """Runs plans so that their calls share requests. Results in the value or exception of each."""

    session: object
    calls: Sequence[GatheredCall]


@dataclass
class Resolve:
    """Results in the return value of a user's callback, awaited if necessary."""

    callback: Callable[[], object]


@dataclass
class Emit(Generic[T]):
    """Yields a value to the caller."""

    value: T


Effect: TypeAlias = Acquire | Connect | Open | Receive | Sleep | Spawn | Gather | GroupedCall | Turn | Resolve
Plan: TypeAlias = Generator[Effect, Any, T]
StreamPlan: TypeAlias = Generator[Effect | Emit[T], Any, None]


def _emit_result(plan: Plan[T]) -> StreamPlan[T]:
    yield Emit((yield from plan))


def _capture(plan: Plan[T]) -> Plan[T | Exception]:
    try:
        return (yield from plan)
    except Exception as error:
        return error


def _batches(calls: Sequence[T]) -> list[Sequence[T]]:
    """Divides the calls of a `gather`, so that the deadline of each starts only with its batch."""
    return [calls[start : start + CALLS_MAX] for start in range(0, len(calls), CALLS_MAX)]


def resume(plan: StreamPlan[T], result: object, error: Exception | None) -> Effect | Emit[T] | None:
    try:
        return plan.send(result) if error is None else plan.throw(error)
    except StopIteration:
        return None


class _Closable(Protocol):
    def close(self) -> None: ...


def _close_all(watches: WeakSet[_Closable]) -> None:
    with LOCK:
        for watch in list(watches):
            watch.close()


class Blocking:
    """The mode of a `Client` and its handles, as in `GCounter[Blocking]`."""

    def __init__(self, http: httpx.Client | Callable[[], httpx.Client] | None, urls: Sequence[str]) -> None:
        if http is None or http is httpx.Client:
            factory = default_factory(httpx.Client if http else DefaultClient, urls)
            self._pools = Pools[httpx.Client](factory, is_default=True)
        else:
            self._pools = Pools(http, is_default=False)
        self.watches: WeakSet[_Closable] = WeakSet()

    @property
    def http(self) -> httpx.Client:
        """The httpx client of this process."""
        return self._pools.get(None)[0].http

    @property
    def is_closed(self) -> bool:
        return self._pools.is_closed

    def close(self) -> None:
        _close_all(self.watches)
        self._pools.shut()
        self.disconnect()

    def disconnect(self) -> None:
        """Closes the connections of this process. A later call opens new ones."""
        for http in self._pools.take(None):
            http.close()

    def run(self, plan: Plan[T]) -> T:
        [result] = self.iterate(_emit_result(plan))
        return result

    def iterate(self, plan: StreamPlan[T]) -> Generator[T, None, None]:
        with closing(self._steps(plan)) as steps:
            # A thread makes one call at a time, so it has its turn at once, and is sent alone.
            yield from (step.value for step in steps if isinstance(step, Emit))

    def _gather(self, calls: Sequence[GatheredCall]) -> list[object]:
        """Advances each call whose turn has come to its next request, and sends those together."""
        runs = [self._steps(_emit_result(_capture(call.plan))) for call in calls]
        queue = TurnQueue([call.claims for call in calls])
        results: dict[int, object] = {}
        offers: dict[GroupedCall, int] = {}
        outcomes: dict[int, object] = dict.fromkeys(range(len(runs)))
        with ExitStack() as stack:
            for run in runs:
                stack.callback(run.close)
            while outcomes:
                for index, outcome in outcomes.items():
                    match step := runs[index].send(outcome):
                        case Emit(value):
                            results[index] = value
                            queue.leave(index)
                        case Turn(seconds=seconds):
                            queue.wait(index, seconds)
                        case GroupedCall():
                            offers[step] = index
                if not (outcomes := queue.take_due()):
                    outcomes, offers = self._send_groups(offers), {}
        return [results[index] for index in range(len(runs))]

    def _send_groups(self, positions: dict[GroupedCall, int]) -> dict[int, object]:
        outcomes: dict[int, object] = {}
        for group in partition(positions):
            sent = self.run(_capture(group[-1].send(group))) if len(group) > 1 else None
            for index, call in enumerate(group):
                outcomes[positions[call]] = sent[index] if isinstance(sent, list) else sent
        return outcomes

    def _steps(self, plan: StreamPlan[T]) -> Generator[Emit[T] | GroupedCall | Turn, object, None]:
        """Performs the plan's I/O, and leaves its values, turns and offers for a group to the caller."""
        result: object = None
        error: Exception | None = None
        exchange = Exchange()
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
                            result = self.http
                        case Connect():
                            result = self._connect(effect, exchange)
                        case Open():
                            result = response = effect.send()
                            exchange.set(response, response.iter_bytes())
                        case Receive():
                            if (result := next(exchange.chunks(), None)) is None:
                                exchange.close()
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
                    exchange.close(error)
        finally:
            exchange.close()

    def _connect(self, connect: Connect, exchange: Exchange) -> object:
        exchange.close()
        pool, _ = self._pools.get(None)
        if connect.lane and pool.is_default:
            permits = pool.permits(connect.lane, threading.Semaphore)
            if not permits.acquire(timeout=max(connect.seconds, 0)):
                raise TimeoutError
            exchange.hold(permits)
            # The pool may have been closed meanwhile.
            pool, _ = self._pools.get(None)
        return exchange.lease(pool)


class Asyncio:
    """The mode of an `AsyncClient` and its handles, as in `GCounter[Asyncio]`."""

    def __init__(self, http: httpx.AsyncClient | Callable[[], httpx.AsyncClient] | None, urls: Sequence[str]) -> None:
        if http is None or http is httpx.AsyncClient:
            factory = default_factory(httpx.AsyncClient if http else DefaultAsyncClient, urls)
            self._pools = Pools[httpx.AsyncClient](factory, is_default=True)
        else:
            self._pools = Pools(http, is_default=False)
        self.watches: WeakSet[_Closable] = WeakSet()
        self._tasks: set[asyncio.Task[None]] = set()
        self._queues: dict[asyncio.AbstractEventLoop, GroupQueue] = {}
        self._orders: dict[object, CallOrder] = {}

    async def aclose(self) -> None:
        _close_all(self.watches)
        self._pools.shut()
        loop = asyncio.get_running_loop()
        if tasks := [task for task in self._tasks.copy() if task.get_loop() is loop]:
            await asyncio.wait(tasks)
        if closer := self._pools.closer(loop):
            await closer.aclose()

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
        place = place or self._new_place()
        result: object = None
        error: Exception | None = None
        exchange = Exchange()
        try:
            while effect := resume(plan, result, error):
                result = error = None
                if isinstance(effect, Emit):
                    # The caller may make other calls before it asks for the next value.
                    place.leave()
                    yield effect.value
                    continue
                try:
                    match effect:
                        case Acquire():
                            result = (await self._pool()).http
                        case Connect():
                            result = await self._connect(effect, exchange)
                        case Open():
                            result = response = await effect.send()
                            exchange.set(response, response.aiter_bytes())
                        case Receive():
                            if (result := await anext(exchange.chunks(), None)) is None:
                                await exchange.aclose()
                        case Sleep(seconds):
                            await asyncio.sleep(seconds)
                        case Spawn(other):
                            self.spawn(other)
                        case Gather():
                            result = await self._gather(effect)
                        case Turn(session, claims):
                            result = await await_turn(place.take(session, claims), effect)
                        case GroupedCall():
                            place.locate(effect)
                            result = await self._join_group(effect)
                        case Resolve(callback):
                            value = callback()
                            result = await value if inspect.isawaitable(value) else value
                except Exception as raised:
                    error = raised
                    await exchange.aclose(error)
        finally:
            place.leave()
            await exchange.aclose()

    def _new_place(self) -> Place:
        return Place(self._orders, asyncio.get_running_loop())

    async def _gather(self, gather: Gather) -> list[object]:
        """All calls take their places at once, so that no later call gets between them."""
        places = {call: self._new_place() for call in gather.calls}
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

    async def _connect(self, connect: Connect, exchange: Exchange) -> object:
        await exchange.aclose()
        pool = await self._pool()
        if connect.lane and pool.is_default:
            permits = pool.permits(connect.lane, AsyncPermits)
            await permits.acquire(connect.seconds)
            exchange.hold(permits)
            # The pool may have been closed meanwhile.
            pool = await self._pool()
        return exchange.lease(pool)

    async def _pool(self) -> Pool[httpx.AsyncClient]:
        loop = asyncio.get_running_loop()
        pool, is_new = self._pools.get(loop)
        if is_new:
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
            for http in self._pools.take(loop):
                await http.aclose()
