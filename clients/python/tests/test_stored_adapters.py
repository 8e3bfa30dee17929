"""The adapters read the keys that each release wrote with `stored_adapters.py`."""

import asyncio
import json
import subprocess
import time
from collections.abc import Iterator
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
    EXPORT,
    HITS,
    LIFETIME_SECONDS,
    LIMIT,
    LIMITS_STRATEGIES,
    MANIFEST,
    SITES,
    connect,
    django_site,
    empty_database,
    feature_flags,
    limits_storage,
    users_with_checkout,
)

from dayfly.django import SessionStore
from dayfly.flask import ServerSession, SessionInterface
from dayfly.limits import AsyncDayflyStorage

FIXTURES = sorted(ROOT.glob("tests/fixtures/stored/*/adapters"))


@dataclass
class Stored:
    """A server with one release's keys. The tests share it, and each changes different keys."""

    url: str
    manifest: dict[str, Any]


@pytest.fixture(scope="module", params=FIXTURES, ids=lambda directory: directory.parent.name)
def stored(request: pytest.FixtureRequest) -> Iterator[Stored]:
    manifest = json.loads((request.param / MANIFEST).read_bytes())
    export = as_if_written_now(request.param / EXPORT, manifest["written_at"])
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


def test_there_is_a_fixture() -> None:
    assert FIXTURES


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
