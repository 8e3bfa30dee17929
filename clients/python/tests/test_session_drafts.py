"""Sessions at a server that lacks them during a broker outage."""

from contextlib import ExitStack, closing

import flask
import httpx
import pytest
from django.contrib.sessions.middleware import SessionMiddleware
from django.http import JsonResponse
from django.test import RequestFactory, override_settings
from link import Link
from nodes import TEST_TIMEOUT, is_ready, node_command, serve, variable, wait_for

from dayfly import Client
from dayfly.flask import SessionInterface


def django_page(url, cookie, items, saves_every_request=False):
    def view(request):
        if "user" in items:
            request.session.cycle_key()
        if "logout" in items:
            request.session.flush()
        elif items:
            request.session.update(items)
        return JsonResponse(dict(request.session.items()))

    with override_settings(DAYFLY_URL=url, SESSION_SAVE_EVERY_REQUEST=saves_every_request):
        response = SessionMiddleware(view)(RequestFactory().get("/", HTTP_COOKIE=f"sessionid={cookie}"))
    data = httpx.Response(200, content=response.content).json()
    return data, response.cookies["sessionid"].value if response.cookies else cookie


def eager_django_page(url, cookie, items):
    return django_page(url, cookie, items, saves_every_request=True)


def flask_page(url, cookie, items):
    app = flask.Flask(__name__)

    @app.get("/")
    def view():
        flask.session.clear() if "logout" in items else flask.session.update(items)
        return dict(flask.session)

    with Client(url, deadline=TEST_TIMEOUT) as db:
        app.session_interface = SessionInterface(db)
        client = app.test_client()
        client.set_cookie("session", cookie)
        data = client.get("/").json
    return data, getattr(client.get_cookie("session"), "value", "")


class Browser:
    def __init__(self, page, cookie=""):
        self.page, self.cookie = page, cookie

    def visit(self, node, **items):
        data, self.cookie = self.page(node.url, self.cookie, items)
        return data


@pytest.mark.parametrize("page", [django_page, eager_django_page, flask_page])
def test_the_cookie_and_the_stored_data_outlast_the_outage(page):
    with ExitStack() as stack:
        link = stack.enter_context(closing(Link(variable("DAYFLY_TEST_BROKER"))))
        command = node_command("--broker", link.url)
        first, second = (stack.enter_context(serve(*command)) for _ in range(2))
        anna, ben, cleo, expired = Browser(page), Browser(page), Browser(page), Browser(page, "long-forgotten")
        link.cut()
        wait_for(lambda: not is_ready(first) and not is_ready(second))

        for name, browser in {"anna": anna, "ben": ben, "cleo": cleo}.items():
            browser.visit(first, user=name)
        cookies = [anna.cookie, ben.cookie, cleo.cookie]
        assert anna.visit(second) == {}
        for browser in (anna, ben, cleo, expired):
            browser.visit(second, cart="pears")
        assert anna.visit(second, coupon="x") == {"cart": "pears", "coupon": "x"}
        assert anna.visit(first) == {"user": "anna"}
        assert [anna.cookie, ben.cookie, cleo.cookie] == cookies
        ben.visit(second, logout=True)
        assert cleo.visit(second, user="dora") == {"cart": "pears", "user": "dora"}
        assert cleo.cookie != cookies[2]

        link.restore()
        wait_for(lambda: is_ready(first) and is_ready(second))
        for node in (first, second):
            stack.enter_context(Client(node.url, deadline=TEST_TIMEOUT)).gcounter("after-the-outage").increment()
        assert anna.visit(first) == {"user": "anna", "cart": "pears", "coupon": "x"}
        anna.visit(first, cart="plums")
        assert anna.visit(second) == {"user": "anna", "cart": "plums", "coupon": "x"}
        assert expired.visit(first) == expired.visit(second) == {"cart": "pears"}
        assert cleo.visit(first) == {"cart": "pears", "user": "dora"}
        assert [Browser(page, cookie).visit(first) for cookie in cookies[1:]] == [{}, {}]
