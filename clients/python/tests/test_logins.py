"""The guarantees that the Django and Flask sessions share."""

import time
from contextlib import closing

import httpx
import pytest
from link import Link
from nodes import TEST_TIMEOUT, node_command, serve, variable, wait_for

from dayfly import Client, DayflyError
from dayfly._logins import Logins


def test_existing_sessions_may_work_in_an_outage_and_a_logout_wins_afterwards() -> None:
    broker, command = variable("DAYFLY_TEST_BROKER"), node_command()
    with (
        closing(Link(broker)) as link,
        serve(*command, "--broker", broker) as first,
        serve(*command, "--broker", link.url) as second,
        Client(first.url, deadline=TEST_TIMEOUT) as one,
        Client(second.url, deadline=TEST_TIMEOUT) as two,
        Client(second.url, deadline=0.5) as hurried,
    ):
        connected, isolated = Logins(one, "s/"), Logins(two, "s/", outage="existing")
        connected.create("anna", "first", 3600)
        wait_for(lambda: isolated.load("anna"))
        link.cut()
        connected.destroy("anna")
        assert isolated.update("anna", "later", 3600)
        assert isolated.load("anna") == "later"
        Logins(two, "s/", outage="accept").create("ben", "new", 3600)
        with pytest.raises(DayflyError):
            Logins(hurried, "s/", outage="fail").destroy("ben")
        link.restore()
        wait_for(lambda: connected.load("ben") and one.lwwregister("s/anna").get() == "later")
        assert connected.load("anna") is None
        wait_for(lambda: isolated.load("anna") is None)


def test_a_login_outlasts_the_default_deadline_at_a_replica_that_responds() -> None:
    writes = list[httpx.Request]()

    def respond(request: httpx.Request) -> httpx.Response:
        if request.url.path == "/healthz":
            return httpx.Response(200, text="ok")
        writes.append(request)
        if len(writes) == 1:
            time.sleep(request.extensions["timeout"]["read"])
            raise httpx.ReadTimeout("the broker is slow")
        return httpx.Response(200, json={"applied": 2}, headers={"dayfly-replica": "a"})

    db = Client("http://a.invalid", http=httpx.Client(transport=httpx.MockTransport(respond)))
    Logins(db, "s/").create("anna", "text", 3600)
    first, retry = (request.headers for request in writes)
    assert first["idempotency-key"] == retry["idempotency-key"]
    assert "outage=fail" in retry["prefer"]


def test_the_first_session_after_a_restart_is_saved() -> None:
    with serve("up", "--replicas", "1") as server:
        db = Client(server.url, deadline=TEST_TIMEOUT)
        logins = Logins(db, "s/")
        logins.create("anna", "lost", 3600)
        db.gcounter("lost").increment()
    with serve("up", "--replicas", "1", listen=server.url.removeprefix("http://")), db:
        logins.create("ben", "saved", 3600)
        assert (logins.load("ben"), logins.load("anna")) == ("saved", None)


@pytest.mark.parametrize("case", ["other URL", "slow", "unrelated", "no loss timeout"])
def test_a_replica_that_lacks_a_logout_does_not_serve_the_session(case: str) -> None:
    reads, has_waited = 0, False

    def respond(request: httpx.Request) -> httpx.Response:
        nonlocal reads, has_waited
        headers = {"dayfly-replica": "a", "dayfly-context": f"01{'ab' * 16}01", "dayfly-fresh": "true"}
        is_probe, has_token = request.method == "GET", "dayfly-after" in request.headers
        reads += request.url.path == "/v1/read"
        has_waited |= is_probe and request.headers.get("prefer") == "wait=1"
        is_served = {
            "other URL": request.url.host == "b.invalid",
            "slow": has_waited,
            "unrelated": is_probe or reads > 1,
            "no loss timeout": reads > 1,
        }
        if has_token and not is_served[case]:
            return httpx.Response(503, json={"error": {"code": "not_yet", "message": "behind"}}, headers=headers)
        return httpx.Response(200, json={"values": [{"value": not has_token}, {"value": "old"}]}, headers=headers)

    urls = ["http://a.invalid", "http://b.invalid"] if case == "other URL" else ["http://a.invalid"]
    with httpx.Client(transport=httpx.MockTransport(respond)) as http:
        db = Client(urls, http=http, deadline=TEST_TIMEOUT, loss_timeout=None if case == "no loss timeout" else 20)
        logins = Logins(db, "s/")
        logins.destroy("anna")
        assert logins.load("anna") is None


def test_a_load_is_repeated_until_it_is_fresh() -> None:
    responses = [(False, "true"), (True, "false"), (True, "false")]

    def respond(request: httpx.Request) -> httpx.Response:
        is_valid, is_fresh = responses.pop()
        headers = {"dayfly-replica": "a", "dayfly-fresh": is_fresh}
        return httpx.Response(200, json={"values": [{"value": is_valid}, {"value": "old"}]}, headers=headers)

    with httpx.Client(transport=httpx.MockTransport(respond)) as http:
        assert Logins(Client("http://a.invalid", http=http, deadline=TEST_TIMEOUT), "s/").load("anna") is None
