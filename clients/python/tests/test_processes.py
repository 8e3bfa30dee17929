"""One client across forks, threads and event loops."""

import asyncio
import gc
import multiprocessing
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

import httpx
import pytest
from nodes import TEST_TIMEOUT

from dayfly import AsyncClient, Client

# Python 3.12 warns about forking with other threads running, which these tests do on purpose.
pytestmark = pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")


def in_children(tasks: Sequence[Callable[[], object]]) -> None:
    children = [multiprocessing.get_context("fork").Process(target=task) for task in tasks]
    for child in children:
        child.start()
    try:
        for child in children:
            child.join(TEST_TIMEOUT)
            assert child.exitcode == 0
    finally:
        for child in children:
            child.kill()
            child.join()


@pytest.mark.parametrize("http", [None, httpx.Client], ids=["default", "factory"])
def test_each_process_gets_its_own_responses(urls: list[str], http: type[httpx.Client] | None) -> None:
    def work(user: str) -> None:
        for _ in range(25):
            assert db.lwwregister(f"fork/{user}").get() == user
            forks.increment()
        db.close()

    users = ["anna", "bert", "cleo", "dirk"]
    with Client(urls[0], http=http, deadline=TEST_TIMEOUT) as db:
        for user in users:
            db.lwwregister(f"fork/{user}").set(user)
        forks = db.gcounter(f"forks/{http}")
        in_children([partial(work, user) for user in users])
        # The children drew distinct idempotency keys, and closed only their own connections.
        assert forks.get() == 100


def test_an_async_client_survives_a_fork(urls: list[str]) -> None:
    async def work(user: str) -> None:
        for _ in range(25):
            assert await db.lwwregister(f"async-fork/{user}").set(user) == user

    def child(user: str) -> None:
        asyncio.run(work(user))
        gc.collect()

    async def main() -> None:
        async with db:
            await work("parent")
            in_children([partial(child, user) for user in ("anna", "bert")])
            await work("parent")

    db = AsyncClient(urls[0], timeout=TEST_TIMEOUT, deadline=TEST_TIMEOUT, idempotency=False)
    asyncio.run(main())


def test_a_child_reopens_an_inherited_watch(db: Client) -> None:
    def child() -> None:
        counter.increment()
        assert next(values) == 1

    counter = db.gcounter("inherited-watch")
    with closing(counter.watch()) as values:
        assert next(values) == 0
        in_children([child])
        assert next(values) == 1


def test_a_fork_with_busy_threads_inherits_no_held_lock(db: Client) -> None:
    def use_session() -> None:
        while not done.is_set():
            db.session.export()

    db.gcounter("busy").increment()
    done = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(use_session)
        try:
            in_children([db.gcounter("busy").get] * 8)
        finally:
            done.set()


def test_the_callers_httpx_client_is_not_shared_with_a_child(urls: list[str]) -> None:
    def rejected() -> None:
        with pytest.raises(RuntimeError, match="http=lambda"):
            db.gcounter("borrowed").increment()

    with httpx.Client() as http:
        db = Client(urls[0], http=http, deadline=TEST_TIMEOUT)
        # It has no connections before its first use.
        in_children([db.gcounter("borrowed").increment])
        assert db.gcounter("borrowed").get() == 1
        in_children([rejected])
        assert db.gcounter("borrowed").get() == 1


def test_an_async_client_works_in_successive_and_parallel_loops(urls: list[str]) -> None:
    def create() -> httpx.AsyncClient:
        created.append(httpx.AsyncClient())
        return created[-1]

    async def work() -> None:
        await asyncio.gather(*(counter.increment() for _ in range(5)))

    # Without idempotency keys, no retry can hide a connection of another loop.
    counter = AsyncClient(urls[0], timeout=TEST_TIMEOUT, deadline=TEST_TIMEOUT, idempotency=False).gcounter("loops")
    assert [asyncio.run(counter.increment()) for _ in range(3)] == [1, 2, 3]
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda _: asyncio.run(work()), range(8)))
    assert asyncio.run(counter.get()) == 43

    created: list[httpx.AsyncClient] = []
    counter = AsyncClient(urls[0], http=create, deadline=TEST_TIMEOUT).gcounter("loops")
    for _ in range(2):
        asyncio.run(counter.get())
    assert [http.is_closed for http in created] == [True, True]


def test_a_closed_client_sends_nothing(urls: list[str]) -> None:
    async def main() -> None:
        async with AsyncClient(urls) as db:
            await db.count()
        await db.gcounter("closed").increment()

    with pytest.raises(RuntimeError, match="closed"):
        asyncio.run(main())
    with Client(urls) as db:
        assert db.gcounter("closed").get() == 0
    with pytest.raises(RuntimeError, match="closed"):
        db.gcounter("closed").increment()
