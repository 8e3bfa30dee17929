"""The cache backend, alone and under the libraries that rely on it."""

import asyncio
import random
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest
from django.core.cache import cache
from django.http import HttpRequest, HttpResponse
from django.test import RequestFactory, override_settings
from django.views.decorators.cache import cache_page
from django_ratelimit.core import is_ratelimited  # type: ignore[import-untyped]
from hypothesis import given, strategies
from nodes import serve, wait_for
from rest_framework import throttling  # type: ignore[import-untyped]

from dayfly import DayflyError
from dayfly._cache_entries import decode, encode
from dayfly.django import SessionStore, get_client


@pytest.fixture(autouse=True)
def configured(urls: list[str]) -> Iterator[None]:
    with override_settings(DAYFLY_URL=urls):
        yield
        cache.clear()


def ordinary_page(size: int) -> str:
    draw = random.Random(size)
    words = ["".join(draw.choices("etaoinshrdlu", k=draw.randint(2, 9))) for _ in range(500)]
    rows = (f'<li class="item"><a href="/p/{n}">{" ".join(draw.choices(words, k=8))}</a></li>\n' for n in count())
    return "".join(next(rows) for _ in range(size // 80))[:size]


@given(strategies.binary(max_size=40), strategies.sampled_from([1, 1300, 5000]))
def test_encoding_round_trips(data: bytes, times: int) -> None:
    assert decode(str(encode(data * times))) == data * times


def test_values_and_counters() -> None:
    values = {"none": None, "flag": True, "number": 7, "huge": 10**30, "text": "é\0"}
    assert cache.set_many(values) == []
    assert cache.get_many([*values, "absent"]) == values
    assert (cache.add("none", 1), cache.add("new", 1)) == (False, True)
    assert (cache.incr("number", 3), asyncio.run(cache.adecr("number", 20)), cache.get("number")) == (10, -10, -10)
    cache.set("number", 1)
    assert cache.get("number") == 1
    assert (cache.delete("number"), cache.delete("number"), cache.add("number", 2)) == (True, False, True)
    with pytest.raises(ValueError, match="not found"):
        cache.incr("absent")


def test_an_entry_expires_whole() -> None:
    cache.set("n", 1, None)
    cache.incr("n")
    assert cache.touch("n", 0.2)
    wait_for(lambda: cache.add("n", 5))
    assert cache.incr("n") == 6


def test_add_and_incr_are_atomic_at_one_replica() -> None:
    with ThreadPoolExecutor(8) as threads:
        counts = threads.map(lambda _: 1 if cache.add("hits", 1) else cache.incr("hits"), range(32))
    assert sorted(counts) == list(range(1, 33))


def test_bulk_calls_and_values_around_the_size_limit() -> None:
    entries: dict[str, object] = {f"k{number}": number for number in range(1500)}
    entries |= {f"{size:0200}": random.Random(size).randbytes(size) for size in (49_100, 52_300)}
    assert cache.set_many(entries) == []
    assert cache.get_many(entries) == entries
    assert cache.set_many({"k0": random.Random(0).randbytes(60_000)}) == ["k0"]
    assert cache.get("k0") is None
    cache.delete_many(entries)
    assert get_client().count("django-cache/") == 0


def test_cache_page_keeps_a_page_of_200_kb() -> None:
    page, renders = ordinary_page(200_000), list[HttpRequest]()

    @cache_page(60)
    def view(request: HttpRequest) -> HttpResponse:
        renders.append(request)
        return HttpResponse(page)

    assert [view(RequestFactory().get("/")).content.decode() for _ in range(2)] == [page, page]
    assert len(renders) == 1


def test_django_ratelimit_and_rest_framework_throttling() -> None:
    request = RequestFactory().get("/")
    limited = [is_ratelimited(request, group="g", key="ip", rate="2/d", increment=True) for _ in range(3)]
    assert limited == [False, False, True]
    request.user = None  # type: ignore[assignment]
    throttle = type("Throttle", (throttling.AnonRateThrottle,), {"rate": "2/day"})
    assert [throttle().allow_request(request, None) for _ in range(3)] == [True, True, False]


def test_a_growing_cache_leaves_room_for_logins() -> None:
    with serve("up", "--replicas", "1", "--store-mib", "1") as server, override_settings(DAYFLY_URL=server.url):
        for number in range(300):
            cache.set(f"page-{number}", random.Random(number).randbytes(8000), None)
            assert get_client().status()["usage"]["data"] < 0.85 * 2**20
        assert cache.get("page-299")
        for _ in range(50):
            SessionStore().create()


def test_an_outage_is_a_miss_but_fails_a_deletion() -> None:
    with serve("up", "--replicas", "1") as server:
        pass
    with override_settings(DAYFLY_URL=server.url, DAYFLY_OPTIONS={"deadline": 0.1}):
        assert (cache.get_or_set("k", 1), cache.set_many({"k": 1})) == (1, ["k"])
        with pytest.raises(DayflyError):
            cache.delete("k")
