"""Shared watches, and the ways in which a watch ends."""

import asyncio
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from signal import SIGKILL, SIGSTOP
from typing import Any

import httpx
import pytest
from nodes import TEST_TIMEOUT, cluster, variable, wait_for
from typing_extensions import assert_type

from dayfly import AsyncClient, Client, Refused, op

TIMEOUTS: Any = {"timeout": TEST_TIMEOUT, "deadline": TEST_TIMEOUT}


def feeds() -> set[threading.Thread]:
    """The threads of blocking watches. Each has one connection."""
    return {thread for thread in threading.enumerate() if thread.name == "dayfly-watch"}


def test_threads_share_a_connection(db: Client) -> None:
    before, keys = feeds(), [f"shared/{n} +?" for n in range(50)]
    watches = [db.gcounter(key).watch() for key in keys]
    with ThreadPoolExecutor(50) as pool, db:
        assert list(pool.map(lambda watch: next(watch), watches)) == [0] * 50
        values = pool.map(lambda watch: next(watch), watches)
        wait_for(lambda: len(feeds() - before) == 1)
        db.batch(op.gcounter(key).increment(n + 1) for n, key in enumerate(keys))
        assert list(values) == list(range(1, 51))


def test_tasks_share_a_connection_and_stop_separately(urls: list[str]) -> None:
    paths = []

    async def note(request: httpx.Request) -> None:
        paths.append(request.url.path)

    async def main() -> None:
        async with AsyncClient(urls, http=lambda: httpx.AsyncClient(event_hooks={"request": [note]}), **TIMEOUTS) as db:
            watches = [db.gcounter(f"tasks/{n}").watch() for n in range(300)]
            assert await asyncio.gather(*(anext(watch) for watch in watches)) == [0] * 300
            assert paths == ["/v1/watch"]
            changed, closed, cancelled, left = (asyncio.create_task(anext(watch)) for watch in watches[:4])
            await db.status()
            await watches[1].aclose()
            cancelled.cancel()
            with pytest.raises(StopAsyncIteration):
                await closed
            assert await db.gcounter("tasks/0").increment() == await changed == 1
        with pytest.raises(StopAsyncIteration):
            await left
        assert asyncio.all_tasks() == {asyncio.current_task()}

    asyncio.run(main())


@pytest.mark.parametrize("work_seconds", [0, 0.04])
def test_shared_watches_need_no_request_per_change_and_see_an_earlier_value_return(
    urls: list[str], work_seconds: float
) -> None:
    paths = []

    async def note(request: httpx.Request) -> None:
        paths.append(request.url.path)

    async def main() -> None:
        async with AsyncClient(urls, http=lambda: httpx.AsyncClient(event_hooks={"request": [note]}), **TIMEOUTS) as it:
            watches, register = (
                [it.lwwregister(f"streamed/{work_seconds}/{n}").watch() for n in range(10)],
                it.lwwregister(f"streamed/{work_seconds}/3"),
            )
            await asyncio.gather(*(anext(watch) for watch in watches))
            for value in [*range(1, 51), None, 1]:
                write = register.set(value) if value else register.delete()
                assert (await asyncio.gather(anext(watches[3]), write))[0] == value
                await asyncio.sleep(work_seconds)

    asyncio.run(main())
    assert paths.count("/v1/watch") < 20


@pytest.mark.parametrize("count", [1, 2])
@pytest.mark.parametrize("closes_client", [False, True])
def test_another_thread_ends_a_waiting_watch(db: Client, count: int, closes_client: bool) -> None:
    before, watches = feeds(), [db.gcounter("silent").watch() for _ in range(count)]
    assert [next(watch) for watch in watches] == [0] * count
    with ThreadPoolExecutor() as pool:
        rest = pool.map(lambda watch: list(watch), watches)
        db.status()
        for close in [db.close] if closes_client else [watch.close for watch in watches]:
            close()
        assert list(rest) == [[]] * count
    wait_for(lambda: feeds() <= before)


def test_leaving_the_loop_disconnects(db: Client) -> None:
    before = feeds()
    for _ in db.gcounter("silent").watch():
        assert feeds() - before
        break
    wait_for(lambda: feeds() <= before)


def test_a_server_without_shared_watches_gets_a_stream_each(urls: list[str]) -> None:
    def misdirect(request: httpx.Request) -> None:
        if request.url.path == "/v1/watch":
            request.url = request.url.copy_with(path="/v1/unknown")

    with Client(urls, http=lambda: httpx.Client(event_hooks={"request": [misdirect]}), **TIMEOUTS) as db:
        watches = [db.gcounter("fallback").watch() for _ in range(5)]
        assert [next(watch) for watch in watches] == [0] * 5
        db.gcounter("fallback").increment()
        assert [next(watch) for watch in watches] == [1] * 5


def test_shared_watches_outlive_their_nodes() -> None:
    with (
        cluster(3) as nodes,
        Client([node.url for node in nodes], timeout=2, silence=2, deadline=TEST_TIMEOUT) as db,
        Client(nodes[2].url, **TIMEOUTS) as writer,
    ):
        watches = [db.gcounter("n").watch() for _ in range(2)]
        assert [next(watch) for watch in watches] == [0, 0]
        for node, signal in zip(nodes, [SIGKILL, SIGSTOP], strict=False):
            node.process.send_signal(signal)
            assert [writer.gcounter("n").increment()] * 2 == [next(watch) for watch in watches]


def test_watches_and_minimal_writes_with_a_limited_token() -> None:
    def make(*arguments: str) -> str:
        return subprocess.check_output([variable("DAYFLY"), "token", *arguments], text=True).strip()

    def token() -> str:
        if (result := script.pop(0) if script else access) == "fail":
            raise ConnectionError("offline")
        return result

    keys, script = ["--token-keys", make("key")], ["fail", "fail"]
    access = make("make", *keys, "--may", "write,watch", "--prefix", "own/")
    with cluster(1, *keys) as [node], Client(node.url, token=token, **TIMEOUTS) as db:
        counter = db.gcounter("own/n")
        fast, slow = counter.watch(), counter.watch()
        assert next(fast) == 0
        script += ["fail", "expired"]
        assert next(slow) == 0
        with pytest.raises(Refused, match=r"403 forbidden.*other"):
            next(db.gcounter("other").watch())
        # Without the right to read, only a write that returns no value is allowed.
        with pytest.raises(Refused, match="return=minimal"):
            counter.increment()
        for total in (1, 2, 3):
            assert assert_type(counter.increment(minimal=True), None) is None
            assert next(fast) == total
        assert next(slow) == 3
        db.close()
        script += ["fail"] * 100
        with Client(node.url, token=token, deadline=0.1) as hasty, pytest.raises(ConnectionError):
            next(hasty.gcounter("own/n").watch())


def test_an_open_watch_does_not_block_the_exit(urls: list[str]) -> None:
    # The interpreter may stop the thread of a watch while it holds the lock.
    program = f"""
import threading, dayfly
watch = dayfly.Client({urls!r}, **{TIMEOUTS!r}).gcounter("silent").watch()
next(watch)
thread = threading.Thread(target=dayfly._lock.LOCK.acquire)
thread.start()
thread.join()
"""
    assert subprocess.run([sys.executable, "-c", program], timeout=TEST_TIMEOUT, check=False).returncode == 0


def test_an_exit_in_the_token_callback_reaches_the_consumer(urls: list[str]) -> None:
    with Client(urls, token=lambda: sys.exit("logged out")) as db, pytest.raises(SystemExit, match="logged out"):
        next(db.gcounter("silent").watch())


def test_cancelling_the_task_of_a_watch_reaches_the_consumer(urls: list[str]) -> None:
    async def main() -> None:
        async with AsyncClient(urls, **TIMEOUTS) as db:
            watch = db.gcounter("silent").watch()
            assert await anext(watch) == 0
            for task in asyncio.all_tasks() - {asyncio.current_task()}:
                task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await anext(watch)

    asyncio.run(main())
