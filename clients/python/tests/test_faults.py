"""Nodes are killed and frozen under load, and every increment counts once."""

import asyncio
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing, closing
from signal import SIGCONT, SIGKILL, SIGSTOP

import httpx
import pytest
from nodes import TEST_TIMEOUT, Node, cluster, wait_for

from dayfly import AsyncClient, Client, OutcomeUnknown, Unavailable

WRITERS, WRITES = 4, 30


def blocking(urls: list[str], fault: Callable[[], None]) -> None:
    def count(writer: int) -> None:
        for done in range(WRITES):
            if (writer, done) == (0, WRITES // 3):
                fault()
            assert db.gcounter("n").increment() > done

    with Client(urls, timeout=3, silence=3, deadline=TEST_TIMEOUT) as db, closing(db.ewflag("done").watch()) as flags:
        assert next(flags) is False
        with ThreadPoolExecutor(WRITERS) as pool:
            list(pool.map(count, range(WRITERS)))
        db.ewflag("done").enable()
        assert next(flags) is True


def with_asyncio(urls: list[str], fault: Callable[[], None]) -> None:
    async def count(db: AsyncClient, writer: int) -> None:
        for done in range(WRITES):
            if (writer, done) == (0, WRITES // 3):
                fault()
            assert await db.gcounter("n").increment() > done

    async def main() -> None:
        async with (
            AsyncClient(urls, timeout=3, silence=3, deadline=TEST_TIMEOUT) as db,
            aclosing(db.ewflag("done").watch()) as flags,
        ):
            assert await anext(flags) is False
            await asyncio.gather(*(count(db, writer) for writer in range(WRITERS)))
            await db.ewflag("done").enable()
            assert await anext(flags) is True

    asyncio.run(main())


def agree_on(urls: list[str], key: str, total: int) -> bool:
    states = set()
    for url in urls:
        with Client(url, deadline=TEST_TIMEOUT) as db:
            states.add((db.status()["root"], db.gcounter(key).get()))
    return [value for _, value in states] == [total]


def freeze(node: Node) -> None:
    node.process.send_signal(SIGSTOP)
    os.waitpid(node.process.pid, os.WUNTRACED)


@pytest.mark.parametrize("signal", [SIGKILL, SIGSTOP], ids=["killed", "frozen"])
@pytest.mark.parametrize("load", [blocking, with_asyncio])
def test_writes_and_watches_outlive_their_node(load: Callable[..., None], signal: int) -> None:
    with cluster(3) as nodes:
        urls, victim = [node.url for node in nodes], nodes[0].process
        load(urls, lambda: victim.send_signal(signal))
        # A thawed node finds requests in its sockets that were repeated elsewhere.
        victim.send_signal(SIGCONT)
        wait_for(lambda: agree_on(urls if signal == SIGSTOP else urls[1:], "n", WRITERS * WRITES))


def test_a_write_whose_response_is_lost_counts_once(urls: list[str]) -> None:
    statuses = []

    def lose_every_other(response: httpx.Response) -> None:
        statuses.append(response.status_code)
        if len(statuses) % 2:
            raise httpx.ReadError("lost")

    with httpx.Client(event_hooks={"response": [lose_every_other]}) as http:
        db = Client(urls, http=http, deadline=TEST_TIMEOUT)
        for _ in range(10):
            db.gcounter("lost").increment()
    assert len(statuses) >= 20
    wait_for(lambda: agree_on(urls, "lost", 10))


def test_errors_say_whether_a_write_may_have_been_applied() -> None:
    with cluster(1) as [node], Client(node.url, deadline=1) as hasty:
        freeze(node)
        with pytest.raises(OutcomeUnknown) as unknown:
            hasty.gcounter("n").increment()
        node.process.send_signal(SIGCONT)
        with Client(node.url, deadline=TEST_TIMEOUT) as db:
            assert db.gcounter("n").increment(idempotency_key=unknown.value.idempotency_key) == 1
        node.process.kill()
        node.process.wait()
        with pytest.raises(Unavailable):
            hasty.gcounter("n").increment()
        with pytest.raises(Unavailable):
            next(hasty.gcounter("n").watch())
