"""The session engine, behind Django's middleware."""

import asyncio
from collections.abc import Iterator
from datetime import datetime, timezone

import pytest
from django.contrib.sessions.backends.base import CreateError, UpdateError
from django.contrib.sessions.middleware import SessionMiddleware
from django.core.exceptions import ImproperlyConfigured
from django.http import HttpRequest, HttpResponse
from django.test import RequestFactory, override_settings

from dayfly.django import SessionStore


@pytest.fixture(autouse=True)
def configured(urls: list[str]) -> Iterator[None]:
    with override_settings(DAYFLY_URL=urls):
        yield


@pytest.fixture
def session() -> SessionStore:
    session = SessionStore()
    session["user"] = "anna"
    session.save()
    return session


@pytest.mark.parametrize("cookie", ["", "chosen-by-the-visitor", "x" * 2000], ids=len)
def test_a_visitor_gets_a_new_key_and_keeps_it(cookie: str) -> None:
    def view(request: HttpRequest) -> HttpResponse:
        request.session["visits"] = request.session.get("visits", 0) + 1
        return HttpResponse(str(request.session["visits"]))

    for visits in (1, 2, 3):
        response = SessionMiddleware(view)(RequestFactory().get("/", HTTP_COOKIE=f"sessionid={cookie}"))
        assert isinstance(response, HttpResponse)
        assert int(response.content) == visits
        assert (response.cookies["sessionid"].value == cookie) == (visits > 1)
        cookie = response.cookies["sessionid"].value


def test_a_save_cannot_undo_a_logout(session: SessionStore) -> None:
    SessionStore(session.session_key).flush()
    with pytest.raises(UpdateError):
        session.save()
    with pytest.raises(CreateError):
        session.save(must_create=True)
    assert SessionStore(session.session_key).load() == {}


def test_saving_unchanged_data_keeps_a_concurrent_change(session: SessionStore) -> None:
    reader = SessionStore(session.session_key)
    assert reader["user"] == "anna"
    session["user"] = "ben"
    session.save()
    reader.save()
    assert SessionStore(session.session_key)["user"] == "ben"


def test_expiry_in_the_far_future_and_in_the_past(session: SessionStore) -> None:
    for year in (9999, 2000):
        session.set_expiry(datetime(year, 1, 1, tzinfo=timezone.utc))
        session.save()
        assert session.exists(session.session_key) == (year == 9999)


def test_async_methods(session: SessionStore) -> None:
    async def log_in() -> None:
        other = SessionStore(session.session_key)
        await other.acycle_key()
        assert await SessionStore(other.session_key).aget("user") == "anna"
        assert await session.aload() == {}

    asyncio.run(log_in())


def test_an_invalid_setting_is_named() -> None:
    with override_settings(DAYFLY_SESSION_OPTIONS={"outage": "x"}), pytest.raises(ImproperlyConfigured, match="outage"):
        SessionStore().save()
