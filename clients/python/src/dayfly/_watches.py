"""The consumer's side of a watch.

These classes behave like generators, except that another thread or task can close one while it
waits for a value.
"""

import asyncio
import contextvars
import os
import queue
import sys
import threading
from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import suppress
from typing import Any, Generic, NoReturn

from ._drivers import Asyncio, Blocking
from ._effects import Plan, T
from ._feeds import Feed, Job, Subscription
from ._lock import LOCK
from ._requester import Watched


class _Watch(Generic[T]):
    def __init__(self, driver: Blocking | Asyncio, watched: Watched[T]) -> None:
        self._driver: Any = driver
        self._watched, self._subscription = watched, Subscription(watched.request)
        with LOCK:
            driver.watches.add(self._subscription)

    def __del__(self) -> None:
        # At exit, the thread of a feed may have been stopped while it held the lock.
        if not sys.is_finalizing():
            self._subscription.close()

    def _take(
        self,
        loop: asyncio.AbstractEventLoop | None,
        wake: Callable[[], object],
        spawn: Callable[[Job, Plan[None]], None],
    ) -> dict[str, Any] | None:
        """Returns the next response body. If there is none yet, `wake` is called later."""
        subscription = self._subscription
        with LOCK:
            body, subscription.body = subscription.body, None
            if body is not None:
                return body
            if subscription.is_closed:
                raise subscription.error or (StopAsyncIteration if loop else StopIteration)
            feed = Feed.of(subscription, self._watched.requester, (os.getpid(), loop))
            subscription.waiters.append(wake)
            started = feed.start()
        if started:
            spawn(*started)
        return None

    def _throw(self, kind: Any, value: object) -> NoReturn:
        self._subscription.close()
        raise value if isinstance(value, BaseException) else kind


class BlockingWatch(_Watch[T], Generator[T, None, None]):
    def send(self, value: None, /) -> T:
        # Unlike an Event, a SimpleQueue is safe to use from a finalizer. The class is looked up each
        # time, because gevent may replace it after this module was imported.
        signals: queue.SimpleQueue[None] = queue.SimpleQueue()
        try:
            while (body := self._take(None, lambda: signals.put(None), self._spawn)) is None:
                signals.get()
            return self._watched.convert(body)
        except BaseException:
            self._subscription.close()
            raise

    def throw(self, kind: Any, value: object = None, traceback: object = None, /) -> T:
        self._throw(kind, value)

    def _spawn(self, job: Job, plan: Plan[None]) -> None:
        run = contextvars.copy_context().run
        threading.Thread(target=run, args=(_run_job, self._driver, job, plan), name="dayfly-watch", daemon=True).start()


class AsyncWatch(_Watch[T], AsyncGenerator[T, None]):
    async def asend(self, value: None, /) -> T:
        loop, signal = asyncio.get_running_loop(), asyncio.Event()
        try:
            while (body := self._take(loop, lambda: _schedule(loop, signal.set), self._spawn)) is None:
                await signal.wait()
                signal.clear()
            return self._watched.convert(body)
        except BaseException:
            self._subscription.close()
            raise

    async def athrow(self, kind: Any, value: object = None, traceback: object = None, /) -> T:
        self._throw(kind, value)

    def _spawn(self, job: Job, plan: Plan[None]) -> None:
        task = self._driver.spawn(plan)
        job.interrupt = lambda: _schedule(task.get_loop(), task.cancel)
        task.add_done_callback(lambda _: job.feed.abort(job, asyncio.CancelledError()))


def _run_job(driver: Blocking, job: Job, plan: Plan[None]) -> None:
    try:
        driver.run(plan)
    except BaseException as error:
        job.feed.abort(job, error)


def _schedule(loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> None:
    """Runs a callback in a loop, unless the loop is closed. A finalizer may run in any thread."""
    with suppress(RuntimeError):
        loop.call_soon_threadsafe(callback)
