"""The session interface, in a Flask application."""

from datetime import timedelta

import flask
import httpx
import pytest
from flask import Flask
from flask.testing import FlaskClient
from flask_socketio import SocketIO  # type: ignore[import-untyped]
from guides import run_guide

from dayfly import Client
from dayfly.flask import SessionInterface


@pytest.fixture
def browser(db: Client) -> FlaskClient:
    app = Flask(__name__)
    app.config["SESSION_COOKIE_SAMESITE"] = "Strict"
    app.session_interface = SessionInterface(db)
    app.add_url_rule("/me", "me", lambda: flask.session.get("_user_id", ""))
    browser = app.test_client()
    with browser.session_transaction() as session:
        session.update(_user_id="anna", tagged=(1, b"2"))
    return browser


def sid(browser: FlaskClient) -> str:
    cookie = browser.get_cookie("session")
    assert cookie and cookie.http_only and cookie.same_site == "Strict"
    return cookie.value


def test_the_application_of_the_guide(urls: list[str]) -> None:
    names = run_guide("python-frameworks.md", urls[0])
    with names["db"], names["limiter"].storage.client:
        browser = names["app"].test_client()
        assert [browser.get("/").json["visits"] for _ in range(3)] == [1, 2, 3]
        assert browser.get("/").status_code == 429


@pytest.mark.parametrize("clears", [True, False])
def test_a_slow_request_cannot_undo_a_logout(browser: FlaskClient, clears: bool) -> None:
    old = sid(browser)
    with browser.session_transaction() as slow:
        slow["cart"] = 1
        with browser.session_transaction() as logout:
            logout.clear() if clears else logout.pop("_user_id")
            logout["message"] = "goodbye"
    with browser.session_transaction() as session:
        assert dict(session) == {"message": "goodbye", **({} if clears else {"tagged": (1, b"2")})}
    browser.set_cookie("session", old)
    with browser.session_transaction() as session:
        assert not session


def test_a_request_renews_the_session_without_overwriting_it(browser: FlaskClient, db: Client) -> None:
    flag = db.dwflag(f"flask-session/{sid(browser)}")
    before = flag.read().expires_at
    with browser.session_transaction():
        with browser.session_transaction() as writer:
            writer["cart"] = 1
        browser.application.permanent_session_lifetime = timedelta(days=365_000)
    assert before and (flag.read().expires_at or 0) > 2 * before
    with browser.session_transaction() as session:
        assert session["cart"] == 1
        session.clear()
    assert browser.get_cookie("session") is None


def test_a_failed_read_does_not_log_the_user_out(browser: FlaskClient) -> None:
    def fail(request: httpx.Request) -> httpx.Response:
        sent.add(request.headers["dayfly-fresh"])
        return httpx.Response(502)

    sent: set[str] = set()
    before = sid(browser)
    with httpx.Client(transport=httpx.MockTransport(fail)) as http:
        browser.application.session_interface = SessionInterface(Client(http=http, deadline=0.05))
        assert [browser.get(path).status_code for path in ("/me", "/unknown")] == [500, 404]
    assert (sid(browser), sent) == (before, {"best-effort"})


@pytest.mark.parametrize("key", ["user_id", "username", "user"])
def test_a_change_of_user_changes_the_id_but_cannot_undo_a_logout(browser: FlaskClient, key: str) -> None:
    ids = {sid(browser)}
    with browser.session_transaction() as session:
        session[key] = "ben"
    ids.add(sid(browser))
    with browser.session_transaction() as slow:
        slow[key] = "benjamin"
        with browser.session_transaction() as logout:
            logout.pop(key)
    assert len(ids | {sid(browser)}) == 3
    with browser.session_transaction() as session:
        assert key not in session


def test_only_changed_data_is_written(browser: FlaskClient) -> None:
    with browser.session_transaction() as session:
        session.permanent, session["cart"] = True, []
    with browser.session_transaction() as slow:
        slow.permanent = True
        with browser.session_transaction() as writer:
            writer["cart"].append(1)
    with browser.session_transaction() as session:
        assert session["cart"] == [1]


def test_a_socketio_event_keeps_the_id_because_it_cannot_set_a_cookie(browser: FlaskClient) -> None:
    server, before = SocketIO(browser.application, manage_session=False, async_mode="threading"), sid(browser)
    server.on_event("switch", lambda: flask.session.update(_user_id="ben"))
    server.on_event("clear", lambda: flask.session.clear())
    socket = server.test_client(browser.application, flask_test_client=browser)
    socket.emit("switch")
    with browser.session_transaction() as session:
        assert dict(session) == {"_user_id": "ben", "tagged": (1, b"2")}
    assert sid(browser) == before
    socket.emit("clear")
    with browser.session_transaction() as session:
        assert not session
