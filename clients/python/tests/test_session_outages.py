"""Django and Flask sessions on two servers, of which one or both are cut off from the broker."""

import json
import os
import random
from collections import Counter
from contextlib import ExitStack, closing, contextmanager, nullcontext
from dataclasses import dataclass, field
from itertools import product

import flask
import httpx
import pytest
from django.contrib.sessions.middleware import SessionMiddleware
from django.http import JsonResponse
from django.test import RequestFactory, override_settings
from link import Link
from nodes import TEST_TIMEOUT, is_ready, node_command, serve, variable, wait_for

from dayfly import Client, DayflyError
from dayfly.django_cache import DayflyCache
from dayfly.flask import SessionInterface

SEED = int(os.environ.get("DAYFLY_FIRST_SEED", "1"))
# Which of the two servers are cut off.
CUTS = [(False, True), (True, False), (True, True), (False, False)]
REQUESTS_PER_CUT = 60


def django_page(url, cookie, action, value, **options):
    def view(request):
        if action == "static":
            return JsonResponse({})
        if action == "login":
            request.session.cycle_key()
            request.session.update({"user": value, "value": value})
        elif action == "logout":
            request.session.flush()
        elif action == "change" and "user" in request.session:
            request.session["value"] = value
        else:
            # As if the page had assigned an equal value.
            request.session.modified = "user" in request.session
        return JsonResponse(dict(request.session.items()))

    with override_settings(DAYFLY_URL=url, DAYFLY_SESSION_OPTIONS=options):
        response = SessionMiddleware(view)(RequestFactory().get("/", HTTP_COOKIE=f"sessionid={cookie}"))
    return json.loads(response.content), response.cookies["sessionid"].value if response.cookies else cookie


def flask_page(url, cookie, action, value, **options):
    app = flask.Flask(__name__)
    app.testing = True

    @app.get("/")
    def view():
        if action == "static":
            return {}
        if action == "login":
            flask.session.update(user=value, value=value)
        elif action == "logout":
            flask.session.pop("user", None)
            flask.session.pop("value", None)
        elif action == "change" and "user" in flask.session:
            flask.session["value"] = value
        return dict(flask.session)

    with Client(url, deadline=TEST_TIMEOUT) as db:
        app.session_interface = SessionInterface(db, **options)
        client = app.test_client()
        client.set_cookie("session", cookie)
        data = client.get("/").json
    return data, getattr(client.get_cookie("session"), "value", "")


class Servers:
    def __init__(self, stack):
        command = node_command()
        self.links = [stack.enter_context(closing(Link(variable("DAYFLY_TEST_BROKER")))) for _ in range(2)]
        self.nodes = [stack.enter_context(serve(*command, "--broker", link.url)) for link in self.links]
        self.urls = [node.url for node in self.nodes]

    @contextmanager
    def cut(self, are_cut):
        for link, node, is_cut in zip(self.links, self.nodes, are_cut, strict=True):
            if is_cut:
                link.cut()
                wait_for(lambda node=node: not is_ready(node))
        yield
        for link in self.links:
            link.restore()
        wait_for(self._agree)

    def _agree(self):
        for url in self.urls:
            if not httpx.get(f"{url}/v1/keys", headers={"dayfly-fresh": "true"}, timeout=TEST_TIMEOUT).is_success:
                return False
        first, second = (httpx.get(f"{url}/v1/status", timeout=TEST_TIMEOUT).json() for url in self.urls)
        return first["root"] == second["root"] and first["unsettled"] == second["unsettled"] == 0


@pytest.fixture(scope="module")
def servers():
    with ExitStack() as stack:
        yield Servers(stack)


@dataclass
class Browser:
    page: object
    cookie: str = ""
    # What the acknowledged requests have stored.
    expected: dict = field(default_factory=dict)

    def visit(self, url, action="view", value=None, **options):
        data, self.cookie = self.page(url, self.cookie, action, value, **options)
        return data


@pytest.mark.parametrize("page", [django_page, flask_page])
def test_no_server_accepts_a_session_after_its_logout_in_random_outages(servers, page):
    rng, seen = random.Random(SEED), Counter()
    browsers, ended = [Browser(page) for _ in range(6)], []

    def request(browser, index, is_cut, value):
        action = rng.choice(["change", "change", "view", "view", "logout"]) if browser.expected else "login"
        cookie = browser.cookie
        seen[action, is_cut] += 1
        if is_cut:
            # A failed request has no effect, so the expectation stays.
            with pytest.raises(DayflyError, match="broker cannot be reached"):
                browser.visit(servers.urls[index], action, value)
            return
        data = browser.visit(servers.urls[index], action, value)
        if action == "login":
            browser.expected = {"user": value, "value": value}
        elif action == "change":
            browser.expected["value"] = value
        elif action == "logout":
            browser.expected = {}
            ended.append(cookie)
        assert data == browser.expected

    def replay(cookie, index, is_cut):
        seen["replay", is_cut] += 1
        with pytest.raises(DayflyError) if is_cut else nullcontext():
            assert Browser(page, cookie).visit(servers.urls[index]) == {}

    for round, are_cut in enumerate(rng.sample(CUTS * 2, 2 * len(CUTS))):
        # Each cut begins with sessions that both servers have.
        for browser in browsers:
            request(browser, rng.randrange(2), False, f"before-{round}")
        with servers.cut(are_cut):
            for number in range(REQUESTS_PER_CUT):
                index = rng.randrange(2)
                request(rng.choice(browsers), index, are_cut[index], f"{round}-{number}")
                if ended:
                    replay(ended[-1], 1 - index, are_cut[1 - index])
        for url in servers.urls:
            assert [browser.visit(url) for browser in browsers] == [browser.expected for browser in browsers]
            assert [Browser(page, cookie).visit(url) for cookie in ended] == [{}] * len(ended)
        ended.clear()
    assert set(seen) == set(product(["login", "change", "view", "logout", "replay"], [False, True])), seen


@pytest.mark.parametrize("page", [django_page, flask_page])
def test_a_server_that_is_cut_off_serves_pages_without_a_session_and_logins_if_told_to(servers, page):
    anna, ben = Browser(page), Browser(page)
    healthy, isolated = servers.urls
    with servers.cut((False, True)):
        anna.visit(healthy, "login", "anna")
        cookie = anna.cookie
        assert (anna.visit(isolated, "static"), anna.cookie) == ({}, cookie)
        ben.visit(isolated, "login", "ben", outage="accept")
        ben.visit(isolated, "change", "pears", outage="existing")
        # A client with several URLs loads from the replica that has the broker.
        assert anna.visit([isolated, healthy])["user"] == "anna"
    assert ben.visit(healthy) == {"user": "ben", "value": "pears"}


def test_a_cache_that_is_cut_off_fails_its_writes_unless_told_otherwise(servers):
    cache, accepting = (DayflyCache(servers.urls[1], {"OPTIONS": it}) for it in ({}, {"outage": "accept"}))
    cache.set("price", 10)
    with servers.cut((False, True)):
        for write in (lambda: cache.set("price", 20), lambda: cache.incr("price"), lambda: cache.delete("price")):
            with pytest.raises(DayflyError, match="broker cannot be reached"):
                write()
        assert accepting.incr("price") == 11


def test_a_django_login_fails_if_the_outage_begins_after_its_key_was_created(servers):
    from dayfly.django import SessionStore

    with override_settings(DAYFLY_URL=servers.urls[1]):
        session = SessionStore()
        session.cycle_key()
        session["user"] = "anna"
        with servers.cut((False, True)), pytest.raises(DayflyError, match="broker cannot be reached"):
            session.save()
        assert SessionStore(session.session_key).load() == {}


def test_a_failed_flask_login_keeps_the_former_session(servers):
    browser = Browser(flask_page)
    browser.visit(servers.urls[1], "login", "anna")
    with servers.cut((False, True)), pytest.raises(DayflyError, match="broker cannot be reached"):
        browser.visit(servers.urls[1], "login", "ben")
    assert browser.visit(servers.urls[0])["user"] == "anna"
