"""The adapters read the keys that each release wrote with `stored_adapters.py`."""

import asyncio
import json
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

import pytest
from django.contrib.sessions.backends.base import CreateError
from flask import Flask, Response
from guides import ROOT
from limits import aio
from limits.strategies import STRATEGIES
from nodes import TEST_TIMEOUT, variable
from stored_adapters import (
    ALGORITHMS,
    CACHES,
    EXPORT,
    HITS,
    LIFETIME_SECONDS,
    LIMIT,
    LIMITS_STRATEGIES,
    LZMA_CACHED,
    MANIFEST,
    SITES,
    Cached,
    connect,
    django_cache,
    django_site,
    empty_database,
    feature_flags,
    limits_storage,
    users_with_checkout,
)

from dayfly.django import SessionStore
from dayfly.django_cache import DayflyCache
from dayfly.flask import ServerSession, SessionInterface
from dayfly.limits import AsyncDayflyStorage

FIXTURES = sorted(ROOT.glob("tests/fixtures/stored/*/adapters"))
MANIFESTS = {directory: json.loads((directory / MANIFEST).read_bytes()) for directory in FIXTURES}
WITH_CACHE = [directory for directory in FIXTURES if MANIFESTS[directory].get("has_django_cache")]
WITH_DRAFTS = [directory for directory in FIXTURES if "with_draft" in MANIFESTS[directory]["django"]]


@dataclass
class Stored:
    """A server with one release's keys. The tests share it, and each changes different keys."""

    url: str
    manifest: dict[str, Any]


def release_of(directory: Path) -> str:
    return directory.parent.name


@pytest.fixture(scope="module", params=FIXTURES, ids=release_of)
def stored(request: pytest.FixtureRequest) -> Iterator[Stored]:
    with imported(request.param) as server:
        yield server


@contextmanager
def imported(directory: Path) -> Iterator[Stored]:
    manifest = MANIFESTS[directory]
    export = as_if_written_now(directory / EXPORT, manifest["written_at"])
    with empty_database() as url:
        command = [variable("DAYFLY"), "import", "-", "--url", url]
        subprocess.run(command, input=export.encode(), check=True, timeout=TEST_TIMEOUT)
        yield Stored(url, manifest)


def as_if_written_now(export: Path, written_at: int) -> str:
    """Adds the export's age to its deadlines, because a logout is recorded for only two hours."""
    age_ms = time.time_ns() // 1_000_000 - written_at
    items = [json.loads(line) for line in export.read_bytes().splitlines()]
    for item in items:
        for deadline in item.keys() & {"expires_at", "key_expires_at"}:
            item[deadline] += age_ms
    return "".join(json.dumps(item) + "\n" for item in items)


def test_there_are_fixtures_with_every_kind_of_key() -> None:
    assert WITH_CACHE
    assert WITH_DRAFTS


@pytest.mark.parametrize("framework", SITES)
def test_a_login_is_valid_until_its_logout(stored: Stored, framework: str) -> None:
    cookie = stored.manifest[framework]["logged_in"]
    with SITES[framework](stored.url) as site:
        for visits in (2, 3):
            assert site("/visit", cookie) == ({"user": "anna", "visits": visits}, cookie)
        site("/logout", cookie)
        assert site("/visit", cookie)[0] == {}


@pytest.mark.parametrize("framework", SITES)
def test_a_logged_out_session_stays_logged_out(stored: Stored, framework: str) -> None:
    cookie = stored.manifest[framework]["logged_out"]
    with SITES[framework](stored.url) as site:
        assert site("/visit", cookie)[0] == {}
        assert site("/login/ben", cookie)[1] != cookie
        assert site("/visit", cookie)[0] == {}


def test_django_cannot_reuse_the_key_of_a_logged_out_session(stored: Stored) -> None:
    with django_site(stored.url), pytest.raises(CreateError):
        SessionStore(stored.manifest["django"]["logged_out"]).save(must_create=True)


def test_a_slow_flask_request_cannot_move_a_logged_out_session_to_a_new_id(stored: Stored) -> None:
    session = ServerSession({"user": "benjamin"}, stored.manifest["flask"]["logged_out"], {"user": "ben"})
    session.modified, response = True, Response()
    with connect(stored.url) as db:
        SessionInterface(db).save_session(Flask(__name__), session, response)
    assert "Set-Cookie" not in response.headers


@pytest.mark.parametrize("directory", WITH_DRAFTS, ids=release_of)
def test_a_session_with_a_draft_stays_valid_without_it(directory: Path) -> None:
    with imported(directory) as stored:
        for framework, open_site in SITES.items():
            cookie = stored.manifest[framework]["with_draft"]
            with open_site(stored.url) as site:
                for visits in (1, 2):
                    assert site("/visit", cookie) == ({"user": "carl", "visits": visits}, cookie)


@pytest.mark.parametrize("directory", WITH_CACHE, ids=release_of)
def test_the_django_cache_reads_and_changes_its_entries(directory: Path) -> None:
    items = [json.loads(line) for line in (directory / EXPORT).read_bytes().splitlines()]
    registers = [it for it in items if it.get("type") == "lwwregister" and it["key"].startswith("django-cache/")]
    encodings = {it["value"].partition(":")[0] for it in registers if isinstance(it["value"], str)}
    has_lzma = release_of(directory) == "34170a28"
    assert encodings >= {"pickle", "zlib", *(["lzma"] if has_lzma else [])}
    caches = CACHES | {"": (*CACHES[""], LZMA_CACHED)} if has_lzma else CACHES

    with imported(directory) as stored, connect(stored.url) as db:
        for key_prefix, entries in caches.items():
            with django_cache(stored.url, key_prefix) as cache:
                for entry in entries:
                    check_cached(cache, entry)
        # No key is left over, which it would be if the layout had changed.
        assert list(db.keys(prefix="django-cache/")) == []


def check_cached(cache: DayflyCache, entry: Cached) -> None:
    """Reads, changes and finally deletes an entry."""
    key, version = entry.key, entry.version
    value = cache.get(key, "missing", version)
    assert (type(value), value) == (type(entry.value), entry.value)
    found = cache._find(key, version)
    assert found and (found.expires_at is None) == (entry.timeout is None)
    assert not cache.add(key, "taken", version=version)
    if isinstance(found.stored, int):
        value += 100
        assert cache.incr(key, 100, version) == value
    assert cache.touch(key, LIFETIME_SECONDS, version)
    assert cache.get(key, "missing", version) == value

    cache.set(key, 1, None, version)
    assert cache.incr(key, 1, version) == 2
    assert cache.delete(key, version)


@pytest.mark.parametrize("strategy", LIMITS_STRATEGIES)
def test_the_counts_of_limits_continue(stored: Stored, strategy: str) -> None:
    async def hit_async(id: str) -> bool:
        storage = AsyncDayflyStorage(f"async+dayfly+{stored.url}", timeout=TEST_TIMEOUT, deadline=TEST_TIMEOUT)
        strategies: Any = aio.strategies.STRATEGIES
        async with storage.client:
            return bool(await strategies[strategy](storage).hit(LIMIT, strategy, id))

    with limits_storage(stored.url) as storage:
        limiter = STRATEGIES[strategy](storage)
        for id, hits in HITS.items():
            remaining = LIMIT.amount - hits
            assert limiter.get_window_stats(LIMIT, strategy, id).remaining == remaining
            assert asyncio.run(hit_async(id))
            assert limiter.hit(LIMIT, strategy, id, cost=remaining - 1)
            assert not limiter.hit(LIMIT, strategy, id)


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_the_counts_of_a_limiter_continue(stored: Stored, algorithm: Literal["fixed", "sliding"]) -> None:
    with connect(stored.url) as db:
        limiter = db.limiter(algorithm, limit=LIMIT.amount, window=LIFETIME_SECONDS, algorithm=algorithm)
        for id, hits in HITS.items():
            remaining = LIMIT.amount - hits
            assert limiter.peek(id).remaining == remaining
            assert limiter.hit(id, cost=remaining)
            assert not limiter.hit(id)


def test_flags_keep_their_values_and_can_be_changed(stored: Stored) -> None:
    with connect(stored.url) as db, feature_flags(db) as flags:
        assert users_with_checkout(flags) == stored.manifest["users_with_checkout"]
        assert flags.get_string_value("theme", "") == "dark"
        assert flags.get_boolean_value("search", False)
        assert not flags.get_boolean_value("uploads", True)

        db.lwwregister("flags/checkout").set({"value": False, "overrides": {"7": True}})
        db.lwwregister("flags/theme").set("light")
        db.ewflag("flags/search").disable()
        db.dwflag("flags/uploads").enable()
        assert users_with_checkout(flags) == ["7"]
        assert flags.get_string_value("theme", "") == "light"
        assert not flags.get_boolean_value("search", True)
        assert flags.get_boolean_value("uploads", False)
