"""The cache backend, alone and under the libraries that rely on it."""

import asyncio
import base64
import pickle
import random
import secrets
import subprocess
import zlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from typing import Any
from unittest.mock import Mock, patch

import pytest
from django.contrib.sessions.backends.cache import SessionStore as CacheSession
from django.core.cache import cache
from django.http import HttpRequest, HttpResponse
from django.test import RequestFactory, override_settings
from django.views.decorators.cache import cache_page
from django_ratelimit.core import is_ratelimited  # type: ignore[import-untyped]
from hypothesis import given, strategies
from nodes import TEST_TIMEOUT, serve, variable, wait_for
from rest_framework import throttling  # type: ignore[import-untyped]

from dayfly import Client, DayflyError
from dayfly._cache_entries import TooLarge, decode, encode
from dayfly._cache_requests import CacheRequests
from dayfly.django import SessionStore, get_client
from dayfly.django_cache import DayflyCache


@pytest.fixture(autouse=True)
def configured(urls: list[str]) -> Iterator[None]:
    with override_settings(DAYFLY_URL=urls):
        yield
        cache.clear()


@pytest.fixture
def small_store() -> Iterator[Client]:
    with serve("up", "--replicas", "1", "--store-mib", "1") as server, override_settings(DAYFLY_URL=server.url):
        yield get_client()


def percent_full(db: Client) -> float:
    usage = db.status()["usage"]
    return float(100 * (usage["data"] + usage["writers"] + usage["sequenced_keys"]) / usage["limit"])


def fill_with_other_data(db: Client, percent: float) -> None:
    numbers = count()
    while (missing := percent - percent_full(db)) > 0:
        db.lwwregister(f"other/{next(numbers)}").set("x" * min(int(missing * 10_000), 60_000))


def fill_with_pages(pages: int, size: int = 15_000, timeout: int | None = 3600) -> None:
    for number in range(pages):
        assert cache.set_many({f"page-{number}": bytes(size)}, timeout) == []


def is_limited(visitor: int = 1) -> bool:
    request = RequestFactory().get("/", REMOTE_ADDR=f"192.0.2.{visitor}")
    return bool(is_ratelimited(request, group="g", key="ip", rate="2/3650d", increment=True))


def deadlines(key: str) -> dict[str, int | None]:
    """Returns the deadline of each type of key that an entry has."""
    keys = CacheRequests(get_client(), False, "fail").keys(f"django-cache/:1:{key}")
    return {it["type"]: it.get("expires_at") for it in keys}


def before_the_increment(action: Any) -> Any:
    """Runs `action` between the read and the write of `incr`."""
    write = CacheRequests.write

    def delayed(self: CacheRequests, path: str, *rest: Any) -> dict[str, Any]:
        if "pncounter" in path:
            action()
        return write(self, path, *rest)

    return patch.object(CacheRequests, "write", delayed)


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


@pytest.mark.usefixtures("small_store")
@pytest.mark.parametrize(("pages", "size", "timeout"), [(200, 15_000, 3600), (200, 15_000, None), (600, 2000, None)])
def test_pages_do_not_evict_counters_or_logins(pages: int, size: int, timeout: int | None) -> None:
    session = CacheSession()
    session["user"] = "anna"
    session.create()
    assert [is_limited(), is_limited()] == [False, False]
    fill_with_pages(pages, size, timeout)
    assert is_limited()
    assert CacheSession(session.session_key)["user"] == "anna"


@pytest.mark.usefixtures("small_store")
def test_the_largest_and_then_the_oldest_pages_are_evicted() -> None:
    cache.set("largest", bytes(45_000), 7200)
    cache.set("z-oldest", bytes(15_000), 3600)
    fill_with_pages(42)
    assert list(cache.get_many(["largest", "z-oldest", "page-20", "page-41"])) == ["page-20", "page-41"]


def test_small_entries_stay_within_the_share_and_spare_those_in_use(small_store: Client) -> None:
    cache.set("active", "login", 600)
    assert cache.get("active")
    for number in range(150):
        assert cache.set_many({f"{number}-{it}": bytes(200) for it in range(20)}, 3600) == []
        assert percent_full(small_store) < 85
    assert percent_full(small_store) > 65
    assert cache.get("active") == "login"


@pytest.mark.parametrize("percent", [82, 95, 98.5])
def test_small_entries_use_the_room_that_other_data_leaves(small_store: Client, percent: float) -> None:
    fill_with_other_data(small_store, percent)
    for expected in (False, False, True):
        assert [is_limited(visitor) for visitor in range(8)] == [expected] * 8
        assert cache.set_many({"page": bytes(15_000), "small": "text"}) == ["page"]
    assert (cache.add("n", 5), cache.incr("n"), cache.decr("n", 3)) == (True, 6, 3)


def test_pages_without_room_do_not_list_the_cache_each_time(small_store: Client) -> None:
    fill_with_other_data(small_store, 85)
    with patch.object(CacheRequests, "keys", autospec=True, side_effect=CacheRequests.keys) as listings:
        for _ in range(20):
            cache.set("page", bytes(15_000))
    assert listings.call_count < 10


def test_concurrent_writers_neither_fail_nor_empty_the_cache(small_store: Client) -> None:
    with ThreadPoolExecutor(16) as threads:
        assert not any(threads.map(lambda number: cache.set_many({number: bytes(8000)}), range(300)))
    assert percent_full(small_store) > 60


def test_eviction_needs_only_the_rights_for_the_prefix() -> None:
    def token(*arguments: str) -> str:
        return subprocess.check_output([variable("DAYFLY"), "token", *arguments], text=True).strip()

    keys = ["--token-keys", token("key")]
    access = token("make", *keys, "--may", "read,write,delete", "--prefix", "django-cache/")
    with (
        serve("up", "--replicas", "1", "--store-mib", "1", *keys) as server,
        override_settings(DAYFLY_URL=server.url, DAYFLY_OPTIONS={"token": access, "deadline": TEST_TIMEOUT}),
    ):
        cache.set("n", 1)
        fill_with_pages(100)
        assert cache.incr("n") == 2


def test_logins_evict_a_cache_that_is_no_longer_written(small_store: Client) -> None:
    small_store.lwwregister("keyv/keyv/permanent").set({"value": "x" * 30_000})
    fill_with_pages(50)
    with pytest.raises(DayflyError, match="store_full"):
        while True:
            login = SessionStore()
            login["noise"] = secrets.token_hex(8000)
            login.create()
    assert (small_store.count("django-cache/"), small_store.count("keyv/")) == (0, 1)


@pytest.mark.parametrize("value", [random.Random(1).randbytes(2**20), ordinary_page(2**20)], ids=["noise", "page"])
def test_compression_gives_up_early(value: object) -> None:
    compressors = {level: Mock(wraps=zlib.compressobj(level)) for level in (1, -1)}
    with patch("zlib.compressobj", compressors.get), pytest.raises(TooLarge):
        encode(value)
    for compressor in compressors.values():
        assert 0 < sum(len(call.args[0]) for call in compressor.compress.call_args_list) < 400_000


def test_a_compressed_entry_needs_only_pickle_to_read() -> None:
    name, _, text = str(encode(page := ordinary_page(100_000))).partition(":")
    assert (name, pickle.loads(base64.b64decode(text))) == ("pickle", page)


def test_get_many_reads_more_than_one_response_holds() -> None:
    entries = {f"many/{number}": random.Random(number).randbytes(45_000) for number in range(80)}
    cache.set_many(entries)
    assert cache.get_many(entries) == entries


@pytest.mark.usefixtures("small_store")
def test_values_that_are_too_large_are_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    noise = random.Random(1).randbytes(60_000)
    assert (cache.set_many({"a": noise, "b": bytes(2**23)}), cache.add("c", noise)) == (["a", "b"], False)
    assert len(caplog.records) == 1


@pytest.mark.usefixtures("small_store")
@pytest.mark.parametrize("is_from_0_2_0", [False, True])
@pytest.mark.parametrize("timeout", [30, 6000, None])
def test_incr_keeps_a_concurrent_touch(timeout: int | None, is_from_0_2_0: bool) -> None:
    cache.set("n", 1, 600)
    if is_from_0_2_0:
        get_client().pncounter("django-cache/:1:n").delete()
    with before_the_increment(lambda: cache.touch("n", timeout)):
        assert cache.incr("n") == 2
    found = deadlines("n")
    assert found["pncounter"] == found["lwwregister"]


@pytest.mark.usefixtures("small_store")
def test_incr_leaves_nothing_of_an_entry_that_has_just_gone() -> None:
    cache.set("n", 1, 600)
    with before_the_increment(lambda: cache.delete("n")), pytest.raises(ValueError, match="not found"):
        cache.incr("n")
    assert deadlines("n") == {}


def test_a_touch_at_one_replica_covers_the_first_increment_at_another(urls: list[str]) -> None:
    first, second = (DayflyCache(url, {"OPTIONS": {"fresh": True}}) for url in urls)
    first.set("n", 1, 600)
    with Client(urls[1], fresh=True, deadline=TEST_TIMEOUT) as db:
        # A TTL applies only to keys that exist, so the counter must precede the increment.
        assert db.pncounter("django-cache/:1:n").get() == 0
        assert db.count("django-cache/:1:n") == 3
    with before_the_increment(lambda: first.touch("n", 6000)):
        assert second.incr("n") == 2
    wait_for(lambda: first.get("n") == 2 and len(set(deadlines("n").values())) == 1)


def test_every_call_fails_without_the_database() -> None:
    with serve("up", "--replicas", "1") as server:
        pass
    with override_settings(DAYFLY_URL=server.url, DAYFLY_OPTIONS={"deadline": 0.1}):
        for name, *arguments in [("get",), ("set", 1), ("add", 1), ("incr",), ("touch",), ("has_key",), ("delete",)]:
            with pytest.raises(DayflyError):
                getattr(cache, name)("k", *arguments)
