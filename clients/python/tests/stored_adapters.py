"""Writes the keys of every Python adapter to a stored fixture, for `test_stored_adapters.py`.

Usage: `DAYFLY=BINARY python stored_adapters.py tests/fixtures/stored/NAME`

The tests read the fixtures of all releases with the applications in this module, so the existing
names, secrets and limits must not change. Adapters use their default prefixes, which are part of
the stored format.
"""

import hashlib
import json
import subprocess
import sys
import time
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import date
from pathlib import Path
from typing import Any, Literal, Protocol

import flask
from django.conf import settings
from django.contrib.sessions.middleware import SessionMiddleware
from django.core.cache import CacheKeyWarning
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.test import RequestFactory, override_settings
from limits import parse
from limits.strategies import STRATEGIES
from nodes import TEST_TIMEOUT, serve, variable
from openfeature import api
from openfeature.client import OpenFeatureClient
from openfeature.evaluation_context import EvaluationContext

from dayfly import Client
from dayfly.django_cache import DayflyCache
from dayfly.flask import SessionInterface
from dayfly.limits import DayflyStorage
from dayfly.openfeature import DayflyProvider

EXPORT, MANIFEST = "python.jsonl", "python.json"
# `sliding-window-counter` numbers its periods from 1970, and the current one ends in 2068. A longer
# period would need a TTL above the maximum of 100 years.
LIMIT = parse("10 per 50 years")
LIFETIME_SECONDS = LIMIT.get_expiry()
LIMITS_STRATEGIES = ("fixed-window", "sliding-window-counter")
ALGORITHMS: tuple[Literal["fixed", "sliding"], ...] = ("fixed", "sliding")
# The number of hits by id. The second id is too long for a key, so it is hashed.
HITS = {"anna/ü": 3, "x" * 2000: 5}


@dataclass(frozen=True)
class Cached:
    """An entry of the Django cache."""

    key: str
    value: Any
    timeout: int | None = None
    version: int = 1
    # The part of an integer value that `incr` adds after it is set.
    added: int = 0


CACHED = (
    Cached("cart", {"pears": 2, "tags": ("ripe", None), "due": date(2027, 1, 4)}, LIFETIME_SECONDS),
    Cached("cart", "another version", version=2),
    Cached("logo/ü", b"\0\xff"),
    Cached("none", None),
    Cached("flag", True),
    Cached("huge", 10**30),
    Cached("number", 7),
    Cached("visits", 12, added=5),
    Cached("stock", -3, LIFETIME_SECONDS, added=-10),
    Cached("zlib", "<li>Zoë</li>" * 10_000, LIFETIME_SECONDS),
    # This key is hashed.
    Cached("x" * 2000, "long"),
)
# Only 0.2.0 wrote this entry, whose repetitions are too far apart for zlib.
LZMA_CACHED = Cached("lzma", hashlib.shake_128(b"stored").digest(33_000) * 3)
# The entries by `KEY_PREFIX`.
CACHES = {"": CACHED, "shop/ü": CACHED}


class Site(Protocol):
    """A web application with the pages `/login/USER`, `/visit`, `/note` and `/logout`."""

    def __call__(self, path: str, cookie: str = "") -> tuple[dict[str, Any], str]:
        """Requests a page, and returns the session's data and the browser's cookie afterwards."""


@contextmanager
def empty_database() -> Iterator[str]:
    """Starts a server, and yields its URL."""
    with serve("up", "--replicas", "1") as node:
        yield node.url


def connect(url: str) -> Client:
    return Client(url, timeout=TEST_TIMEOUT, deadline=TEST_TIMEOUT)


@contextmanager
def django_site(url: str) -> Iterator[Site]:
    def view(request: HttpRequest) -> HttpResponse:
        if request.path == "/logout":
            request.session.flush()
        elif request.path.startswith("/login/"):
            request.session.cycle_key()
            request.session.update({"user": request.path.removeprefix("/login/"), "visits": 0})
        elif "user" in request.session:
            request.session["visits"] += 1
        return JsonResponse(dict(request.session.items()))

    def get(path: str, cookie: str = "") -> tuple[dict[str, Any], str]:
        response = SessionMiddleware(view)(RequestFactory().get(path, HTTP_COOKIE=f"sessionid={cookie}"))
        assert isinstance(response, HttpResponse)
        sent = response.cookies.get("sessionid")
        return json.loads(response.content), sent.value if sent else cookie

    with django_settings(url):
        yield get


@contextmanager
def django_cache(url: str, key_prefix: str) -> Iterator[DayflyCache]:
    with django_settings(url), warnings.catch_warnings():
        # Django warns about keys that are too long for Memcached.
        warnings.simplefilter("ignore", CacheKeyWarning)
        yield DayflyCache("", {"KEY_PREFIX": key_prefix})


@contextmanager
def django_settings(url: str) -> Iterator[None]:
    # Under pytest, `conftest.py` has configured the settings.
    if not settings.configured:
        settings.configure(SECRET_KEY="unused")
    with override_settings(
        SECRET_KEY="stored",
        SESSION_ENGINE="dayfly.django",
        SESSION_COOKIE_AGE=LIFETIME_SECONDS,
        DAYFLY_URL=url,
        DAYFLY_OPTIONS={"timeout": TEST_TIMEOUT, "deadline": TEST_TIMEOUT},
    ):
        yield


@contextmanager
def flask_site(url: str) -> Iterator[Site]:
    app = flask.Flask(__name__)
    app.config.update(TESTING=True, PERMANENT_SESSION_LIFETIME=LIFETIME_SECONDS)

    @app.get("/<path:page>")
    def view(page: str) -> dict[str, Any]:
        if page == "logout":
            flask.session.clear()
        elif page.startswith("login/"):
            flask.session.update(user=page.removeprefix("login/"), visits=0, tagged=(1, b"2"))
        elif "user" in flask.session:
            # Plain JSON would not restore a tuple or bytes.
            assert flask.session["tagged"] == (1, b"2")
            flask.session["visits"] += 1
        return {name: value for name, value in flask.session.items() if name != "tagged"}

    def get(path: str, cookie: str = "") -> tuple[dict[str, Any], str]:
        browser = app.test_client()
        browser.set_cookie("session", cookie)
        data = browser.get(path).get_json()
        kept = browser.get_cookie("session")
        return data, kept.value if kept else ""

    with connect(url) as db:
        app.session_interface = SessionInterface(db)
        yield get


SITES = {"django": django_site, "flask": flask_site}


@contextmanager
def limits_storage(url: str) -> Iterator[DayflyStorage]:
    storage = DayflyStorage(f"dayfly+{url}", timeout=TEST_TIMEOUT, deadline=TEST_TIMEOUT)
    with storage.client:
        yield storage


@contextmanager
def feature_flags(db: Client) -> Iterator[OpenFeatureClient]:
    api.set_provider_and_wait(DayflyProvider(db, watch=False))
    try:
        yield api.get_client()
    finally:
        api.clear_providers()


def users_with_checkout(flags: OpenFeatureClient) -> list[str]:
    """Returns the users, out of a fixed sample, for whom the flag `checkout` is on."""
    users = ["anna", *map(str, range(40))]
    return [user for user in users if flags.get_boolean_value("checkout", False, EvaluationContext(user))]


def write_fixture(directory: Path) -> None:
    """Writes the export and its manifest, unless the directory already has them."""
    if (directory / MANIFEST).exists():
        print(f"{directory / MANIFEST} already exists and is left unchanged")
        return
    with empty_database() as url, connect(url) as db:
        manifest: dict[str, Any] = {"written_at": time.time_ns() // 1_000_000}
        for framework, open_site in SITES.items():
            with open_site(url) as site:
                manifest[framework] = write_sessions(site)
        write_caches(url)
        manifest["has_django_cache"] = True
        write_hits(url, db)
        manifest["users_with_checkout"] = write_flags(db)
        export = subprocess.check_output([variable("DAYFLY"), "export", "--url", url], timeout=TEST_TIMEOUT)
    directory.mkdir(parents=True, exist_ok=True)
    (directory / EXPORT).write_bytes(export)
    (directory / MANIFEST).write_text(json.dumps(manifest, indent=2) + "\n")


def write_sessions(site: Site) -> dict[str, str]:
    """Returns the cookies of a valid session with one visit, and of one that has logged out."""
    (_, logged_in), (_, logged_out) = site("/login/anna"), site("/login/ben")
    site("/visit", logged_in)
    site("/logout", logged_out)
    return {"logged_in": logged_in, "logged_out": logged_out}


def write_caches(url: str) -> None:
    for key_prefix, entries in CACHES.items():
        with django_cache(url, key_prefix) as cache:
            for entry in entries:
                initial = entry.value - entry.added if entry.added else entry.value
                assert cache.set_many({entry.key: initial}, entry.timeout, entry.version) == []
                if entry.added:
                    assert cache.incr(entry.key, entry.added, entry.version) == entry.value


def write_hits(url: str, db: Client) -> None:
    with limits_storage(url) as storage:
        for id, hits in HITS.items():
            for strategy in LIMITS_STRATEGIES:
                assert STRATEGIES[strategy](storage).hit(LIMIT, strategy, id, cost=hits)
            for algorithm in ALGORITHMS:
                limiter = db.limiter(algorithm, limit=LIMIT.amount, window=LIFETIME_SECONDS, algorithm=algorithm)
                assert limiter.hit(id, cost=hits)


def write_flags(db: Client) -> list[str]:
    """Returns the users that this release includes in the rollout of `checkout`."""
    rollout = [{"percent": 25, "value": True}]
    db.lwwregister("flags/checkout").set({"value": False, "overrides": {"anna": True}, "rollout": rollout})
    db.lwwregister("flags/theme").set("dark")
    db.ewflag("flags/search").enable()
    db.dwflag("flags/uploads").disable()
    with feature_flags(db) as flags:
        return users_with_checkout(flags)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    write_fixture(Path(sys.argv[1], "adapters"))
