"""The guarantees that the Django and Flask sessions share."""

from contextlib import closing

import pytest
from link import Link
from nodes import TEST_TIMEOUT, node_command, serve, variable, wait_for

from dayfly import Client, DayflyError
from dayfly._logins import Logins


def test_sessions_work_in_an_outage_and_a_logout_wins_afterwards() -> None:
    broker, command = variable("DAYFLY_TEST_BROKER"), node_command()
    with (
        closing(Link(broker)) as link,
        serve(*command, "--broker", broker) as first,
        serve(*command, "--broker", link.url) as second,
        Client(first.url, deadline=TEST_TIMEOUT) as one,
        Client(second.url, deadline=TEST_TIMEOUT) as two,
        Client(second.url, deadline=0.5) as hurried,
    ):
        connected, isolated = Logins(one, "s/"), Logins(two, "s/")
        connected.create("anna", "first", 3600)
        wait_for(lambda: isolated.load("anna"))
        link.cut()
        connected.destroy("anna")
        assert isolated.update("anna", "later", 3600)
        assert isolated.load("anna") == "later"
        isolated.create("ben", "new", 3600)
        with pytest.raises(DayflyError):
            Logins(hurried, "s/", outage="fail").create("cleo", "new", 3600)
        link.restore()
        wait_for(lambda: connected.load("ben") and one.lwwregister("s/anna").get() == "later")
        assert connected.load("anna") is None
        wait_for(lambda: isolated.load("anna") is None)


def test_the_first_session_after_a_restart_is_saved() -> None:
    with serve("up", "--replicas", "1") as server:
        db = Client(server.url, deadline=TEST_TIMEOUT)
        logins = Logins(db, "s/")
        logins.create("anna", "lost", 3600)
        db.gcounter("lost").increment()
    with serve("up", "--replicas", "1", listen=server.url.removeprefix("http://")), db:
        logins.create("ben", "saved", 3600)
        assert (logins.load("ben"), logins.load("anna")) == ("saved", None)
