"""Counts how often a Django or Flask page waits for the broker."""

import json
import uuid
from contextlib import closing

import flask
import httpx
import pytest
from django.contrib.sessions.backends.base import UpdateError
from django.contrib.sessions.middleware import SessionMiddleware
from django.http import HttpResponse
from django.test import RequestFactory, override_settings
from link import Link
from nodes import TEST_TIMEOUT, is_ready, node_command, serve, variable, wait_for

from dayfly import Client, DayflyError
from dayfly.django import SessionStore, get_client
from dayfly.flask import SessionInterface


class Recorder(httpx.HTTPTransport):
    def __init__(self):
        super().__init__()
        self.requests = []
        self.settings = {"http": httpx.Client(transport=self), "deadline": TEST_TIMEOUT, "timeout": TEST_TIMEOUT}

    def handle_request(self, request):
        self.requests.append(request)
        return super().handle_request(request)

    def take_waits(self):
        requests, self.requests = self.requests, []
        return sum(map(waits_for_broker, requests))


def waits_for_broker(request):
    if request.method == "GET" or request.url.path == "/v1/read":
        return "dayfly-fresh" in request.headers
    return "confirm=local" not in request.headers.get("prefer", "")


@pytest.fixture
def recorder():
    with Recorder() as recorder:
        yield recorder


def hit(db):
    assert db.limiter("pages", limit=9, window=60).hit(uuid.uuid4().hex)


def django_visit(cookie, view):
    def respond(request):
        view(request.session)
        return HttpResponse()

    response = SessionMiddleware(respond)(RequestFactory().get("/", HTTP_COOKIE=f"sessionid={cookie}"))
    return response.cookies["sessionid"].value


def fill_cart(session):
    session["cart"] = 1


def django_login(session):
    assert "user" not in session
    session.cycle_key()
    session["user"] = "anna"


@pytest.mark.parametrize("has_cart", [True, False])
@pytest.mark.parametrize("fresh", ["best-effort", False])
def test_a_django_login_waits_twice(urls, recorder, has_cart, fresh):
    with override_settings(DAYFLY_URL=urls, DAYFLY_OPTIONS=recorder.settings, DAYFLY_SESSION_OPTIONS={"fresh": fresh}):
        former = django_visit("", fill_cart) if has_cart else ""
        recorder.take_waits()
        cookie = django_visit(former, django_login)
        assert "outage=fail" in recorder.requests[-1].headers["prefer"]
        assert recorder.take_waits() == 2
        assert SessionStore(cookie).load() == {"user": "anna"} | ({"cart": 1} if has_cart else {})
        assert SessionStore(former).load() == {}


def test_a_django_page_with_a_limiter_and_a_renewal_waits_twice(urls, recorder):
    with override_settings(DAYFLY_URL=urls, DAYFLY_OPTIONS=recorder.settings, SESSION_SAVE_EVERY_REQUEST=True):
        cookie = django_visit("", fill_cart)
        flag = get_client().dwflag(f"django-session/{cookie}")
        before = flag.read().expires_at
        recorder.take_waits()
        with override_settings(SESSION_COOKIE_AGE=10**9):
            django_visit(cookie, lambda _: hit(get_client()))
        assert (len(recorder.requests), recorder.take_waits()) == (4, 2)
        # The replica has the renewal before the response leaves, after which a function may be frozen.
        assert flag.read().expires_at > before + 10**11


def test_no_request_waits_for_an_unconfirmed_renewal(urls, recorder):
    with override_settings(DAYFLY_URL=urls, DAYFLY_OPTIONS=recorder.settings, SESSION_SAVE_EVERY_REQUEST=True):
        cookie = django_visit("", fill_cart)
        for _ in range(2):
            django_visit(cookie, lambda session: session["cart"])
        assert len({request.headers["dayfly-after"] for request in recorder.requests[1:]}) == 1


def test_a_django_login_survives_the_loss_of_its_first_write(urls):
    class Losing(httpx.HTTPTransport):
        def handle_request(self, request):
            if "confirm=local" not in request.headers.get("prefer", ""):
                return super().handle_request(request)
            lost.append(json.loads(request.content))
            return httpx.Response(200, json={}, headers={"dayfly-replica": "dead"})

    lost = []
    with httpx.Client(transport=Losing()) as http:
        with override_settings(DAYFLY_URL=urls, DAYFLY_OPTIONS={"http": http, "deadline": TEST_TIMEOUT}):
            former = django_visit("", fill_cart)
            cookie = django_visit(former, django_login)
            assert (SessionStore(cookie).load(), SessionStore(former).load()) == ({"cart": 1, "user": "anna"}, {})
        assert len(lost) == 1


def test_the_save_of_a_django_login_cannot_undo_a_logout(urls):
    with override_settings(DAYFLY_URL=urls):
        session = SessionStore(django_visit("", fill_cart))
        django_login(session)
        SessionStore(session.session_key).delete()
        with pytest.raises(UpdateError):
            session.save()
        assert SessionStore(session.session_key).load() == {}


def test_a_django_login_in_an_outage_keeps_the_former_session():
    with (
        closing(Link(variable("DAYFLY_TEST_BROKER"))) as link,
        serve(*node_command(), "--broker", link.url) as node,
        override_settings(DAYFLY_URL=node.url),
    ):
        former = django_visit("", fill_cart)
        link.cut()
        wait_for(lambda: not is_ready(node))
        with pytest.raises(DayflyError, match="broker cannot be reached"):
            django_visit(former, django_login)
        link.restore()
        wait_for(lambda: is_ready(node))
        assert SessionStore(former).load() == {"cart": 1}


def flask_logout():
    flask.session.clear()
    flask.session["message"] = "goodbye"


def test_flask_pages_wait_at_most_twice(urls, recorder):
    db, app = Client(urls, **recorder.settings), flask.Flask(__name__)
    app.testing, app.session_interface = True, SessionInterface(db)
    pages = {
        "cart": lambda: fill_cart(flask.session),
        "login": lambda: flask.session.update(user="anna"),
        "limited": lambda: hit(db),
        "change": lambda: flask.session.update(cart=2),
        "logout": flask_logout,
    }

    @app.get("/<page>")
    def view(page):
        pages[page]()
        return dict(flask.session)

    browser, waits, ids = app.test_client(), {}, []
    for page in pages:
        data = browser.get(f"/{page}").json
        waits[page] = recorder.take_waits()
        ids.append(browser.get_cookie("session").value)
    assert waits == {"cart": 1, "login": 2, "limited": 2, "change": 2, "logout": 2}
    assert data == {"message": "goodbye"}
    assert [db.dwflag(f"flask-session/{id}").get() for id in ids] == [False] * 4 + [True]
