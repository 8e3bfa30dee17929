"""The storages for `limits`. `test_flask.py` covers Flask-Limiter."""

import asyncio
import time
from collections.abc import Iterator
from typing import Any
from unittest.mock import Mock

import httpx
import pytest
import slowapi
from limits import aio, parse
from limits.errors import ConfigurationError, StorageError
from limits.storage import storage_from_string
from limits.strategies import STRATEGIES
from nodes import TEST_TIMEOUT
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from dayfly.limits import AsyncDayflyStorage, DayflyStorage

each_strategy = pytest.mark.parametrize("strategy", ["fixed-window", "sliding-window-counter"])


@pytest.fixture
def storage(urls: list[str], request: pytest.FixtureRequest) -> Iterator[DayflyStorage]:
    uri = f"dayfly+{urls[0]},{urls[1].removeprefix('http://')}"
    storage = DayflyStorage(uri, prefix=request.node.name, deadline=TEST_TIMEOUT)
    with storage.client:
        yield storage


@each_strategy
def test_hits_statistics_and_resets(storage: DayflyStorage, strategy: str) -> None:
    limiter, limit, id = STRATEGIES[strategy](storage), parse("3/year"), "x" * 2000
    assert storage.check() and limiter.hit(limit, id, cost=2) and limiter.hit(limit, id, cost=0)
    stats = limiter.get_window_stats(limit, id)
    assert stats.remaining == 1 and time.time() < stats.reset_time < time.time() + limit.get_expiry() + 1
    assert [limiter.hit(limit, it) for it in (id, id, "other")] == [True, False, True]
    limiter.clear(limit, id)
    assert limiter.hit(limit, id, cost=3)
    assert storage.reset() == 2
    assert limiter.test(limit, id)


def test_the_previous_period_counts_in_proportion(storage: DayflyStorage, monkeypatch: pytest.MonkeyPatch) -> None:
    for now, allowed in ((3600, 4), (7200, 0), (9000, 2)):
        monkeypatch.setattr("dayfly.limits.time", Mock(time=Mock(return_value=now)))
        assert sum(storage.acquire_sliding_window_entry("a", 4, 3600) for _ in range(5)) == allowed


@each_strategy
def test_concurrent_async_hits(urls: list[str], strategy: str) -> None:
    async def count() -> int:
        storage = storage_from_string(f"async+dayfly+{urls[0]}", deadline=TEST_TIMEOUT)
        assert isinstance(storage, AsyncDayflyStorage)
        strategies: Any = aio.strategies.STRATEGIES
        limiter = strategies[strategy](storage)
        return sum(await asyncio.gather(*(limiter.hit(parse("3/year"), strategy) for _ in range(8))))

    assert asyncio.run(count()) == 3


@each_strategy
def test_slowapi(urls: list[str], strategy: str) -> None:
    options: Any = {"deadline": TEST_TIMEOUT}
    limiter = slowapi.Limiter(
        lambda: strategy, strategy=strategy, storage_uri=f"dayfly+{urls[0]}", storage_options=options
    )

    async def home(request: Request) -> Response:
        return Response()

    async def statuses() -> list[int]:
        app = Starlette(routes=[Route("/", limiter.limit("2/year")(home))])
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app)) as browser:
            return [(await browser.get("http://localhost/")).status_code for _ in range(3)]

    assert isinstance(limiter.limiter.storage, DayflyStorage)
    with limiter.limiter.storage.client:
        assert asyncio.run(statuses()) == [200, 200, 429]


def test_errors() -> None:
    with httpx.Client(transport=httpx.MockTransport(lambda _: httpx.Response(502))) as http:
        storage = DayflyStorage("dayfly+http://localhost", wrap_exceptions=True, http=http, deadline=0.05)
        assert not storage.check()
        with pytest.raises(StorageError):
            storage.incr("a", 1)
        with pytest.raises(NotImplementedError, match="MovingWindow"):
            STRATEGIES["moving-window"](storage)
        with pytest.raises(ConfigurationError, match="prefix"):
            DayflyStorage("dayfly+http://localhost", prefix="", http=http)
