"""The `fresh` option."""

import asyncio
from collections.abc import Callable
from functools import partial

import httpx
import pytest
from nodes import TEST_TIMEOUT

from dayfly import AsyncClient, Client, Refused


def test_only_data_reads_carry_the_header(urls: list[str]) -> None:
    sent: set[str | None] = set()
    with httpx.Client(event_hooks={"request": [lambda it: sent.add(it.headers.get("dayfly-fresh"))]}) as http:
        db = Client(urls[0], http=http, fresh="best-effort", deadline=TEST_TIMEOUT)
        counter, fields, view = db.gcounter("fresh/a"), db.map("fresh/b"), db.view("fresh")
        view.define({"from": {"prefix": "fresh/"}, "steps": [{"sum": "/value"}]})
        assert counter.increment() == counter.until(1) == view.until(1) == next(counter.watch())
        db.status()
        assert sent == {None}
        reads: list[Callable[..., object]] = [
            *(counter.get, counter.read, fields.size, fields.page, fields.ttls, view.get, db.count, db.page),
            *(partial(db.read, [counter]), partial(fields.fields, ["a"]), partial(db.top, 1)),
            partial(db.limiter("fresh", limit=1, window=1).peek, "a"),
            lambda **options: list(db.keys("fresh/", **options)),
        ]
        for read in reads:
            for fresh, header in ((None, "best-effort"), (False, None)):
                sent.clear()
                read(fresh=fresh)
                assert sent == {header}
        view.delete()


def test_a_fresh_read_sees_the_writes_of_other_clients(db: Client, urls: list[str]) -> None:
    async def follow() -> None:
        async with AsyncClient(urls[1], deadline=TEST_TIMEOUT) as other:
            for count in range(20):
                assert await other.gcounter("fresh-count").get(fresh=True) == count
                db.gcounter("fresh-count").increment()

    asyncio.run(follow())


def test_an_stripping_server_and_an_invalid_option() -> None:
    stripping = httpx.MockTransport(lambda _: httpx.Response(200, json={"value": 7}, headers={"dayfly-replica": "a"}))
    with httpx.Client(transport=stripping) as http:
        counter = Client(http=http, fresh=True).gcounter("k")
        with pytest.raises(Refused) as caught:
            counter.get()
        assert caught.value.code == "needs_upgrade"
        assert counter.get(fresh="best-effort") == 7
        with pytest.raises(ValueError, match="fresh must be"):
            counter.get(fresh="yes")  # type: ignore[arg-type]
