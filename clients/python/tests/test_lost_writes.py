"""A session reports lost writes once and carries on, but keeps waiting for delayed ones."""

import asyncio
import shutil
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import httpx
import pytest
from link import Link
from nodes import TEST_TIMEOUT, is_ready, node_command, serve, variable, wait_for

from dayfly import AsyncClient, Client, OutcomeUnknown, SessionAhead, SessionLost, op

# The loss timeout is longer than the deadline, so only evidence can lead to a report.
BY_EVIDENCE: dict[str, Any] = {"timeout": TEST_TIMEOUT, "deadline": TEST_TIMEOUT, "loss_timeout": 10 * TEST_TIMEOUT}
# The token of an unknown writer. Its id is from the far future, so it never expires.
LOST = "01" + "ab" * 16 + "01"


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    with serve("up") as node:
        yield node.url


@pytest.mark.parametrize("event", ["crash", "restore", "fresh"])
def test_a_running_client_recovers(event: str, tmp_path: Path) -> None:
    data, backup = tmp_path / "data", tmp_path / "backup"
    # Without periodic saves, only a graceful shutdown stores anything.
    command = ["up", "--data", str(data), "--confirm", "broker", "--save-seconds", "0"]
    with serve(*command) as first, Client(first.url, **BY_EVIDENCE) as db:
        address = first.url.removeprefix("http://")
        db.lwwregister("greeting").set("hello")
        first.process.terminate()
        first.process.wait()
        shutil.copytree(data, backup)
        with serve(*command, listen=address) as second:
            assert db.gcounter("visits").increment() == 1
            if event == "restore":
                second.process.terminate()
                second.process.wait()
        if event == "restore":
            shutil.rmtree(data)
            backup.rename(data)
        with serve(*(["up"] if event == "fresh" else command), listen=address):
            with pytest.raises(SessionLost) as lost:
                db.lwwregister("greeting").get()
            assert lost.value.code == "session_lost"
            # The session still covers the write that survived.
            assert bool(db.session.export()) == (event != "fresh")
            assert db.lwwregister("greeting").get() == (None if event == "fresh" else "hello")
            assert db.gcounter("visits").increment() == db.gcounter("visits").get() == 1


CALLS: dict[str, tuple[Callable[[Any], object], object]] = {
    "get": (lambda db: db.gcounter("absent").get(), 0),
    "read": (lambda db: db.read([db.gcounter("absent")]).value, [0]),
    "write": (lambda db: db.gcounter("written").increment(), 1),
    "batch": (lambda db: (db.batch([op.gcounter("batched").increment()]), db.gcounter("batched").get()), (None, 1)),
    "listing": (lambda db: list(db.keys("absent")), []),
    "until": (lambda db: db.gcounter("present").until(1), 1),
    "watch": (lambda db: next(db.gcounter("absent").watch()), 0),
}


@pytest.mark.parametrize("name", CALLS)
def test_every_kind_of_call_reports_once(url: str, name: str) -> None:
    call, result = CALLS[name]
    with Client(url, **BY_EVIDENCE) as db:
        db.gcounter("present").increment(idempotency_key="present")
        db.session.join(LOST)
        with pytest.raises(SessionLost):
            call(db)
        assert call(db) == result


def test_one_of_many_threads_reports(url: str) -> None:
    with Client(url, **BY_EVIDENCE) as db, ThreadPoolExecutor(8) as pool:
        db.session.join(LOST)
        calls = [pool.submit(db.gcounter("threads").increment) for _ in range(8)]
        assert [type(call.exception()) for call in calls if call.exception()] == [SessionLost]
        assert db.gcounter("threads").get() == 7


def test_one_of_many_tasks_reports(url: str) -> None:
    async def main() -> None:
        async with AsyncClient(url, **BY_EVIDENCE) as db:
            db.session.join(LOST)
            calls = (db.gcounter("tasks").increment() for _ in range(20))
            results = await asyncio.gather(*calls, return_exceptions=True)
            assert [type(result) for result in results if not isinstance(result, int)] == [SessionLost]
            assert await db.gcounter("tasks").get() == 19

    asyncio.run(main())


def test_a_cookie_that_was_not_replaced_is_reported_once(url: str) -> None:
    with Client(url, **BY_EVIDENCE) as db:
        with pytest.raises(SessionLost):
            db.with_session(LOST).count()
        assert db.with_session(LOST).gcounter("absent").get() == 0


def test_a_write_in_doubt_stays_in_doubt_when_it_reports_the_loss(url: str) -> None:
    def lose_first_write(response: httpx.Response) -> None:
        if response.request.method == "POST" and not db.session.export():
            db.session.join(LOST)
            raise httpx.ReadError("lost")

    with httpx.Client(event_hooks={"response": [lose_first_write]}) as http:
        db = Client(url, http=http, **BY_EVIDENCE)
        with pytest.raises(OutcomeUnknown) as unknown:
            db.gcounter("doubt").increment()
    assert (unknown.value.code, db.session.export()) == ("session_lost", "")
    assert unknown.value.idempotency_key


def test_a_client_without_the_admin_right_recovers() -> None:
    def token(*arguments: str) -> str:
        return subprocess.check_output([variable("DAYFLY"), "token", *arguments], text=True).strip()

    keys = ["--token-keys", token("key")]
    access = token("make", *keys, "--may", "write,watch")
    with serve("up", *keys) as first, Client(first.url, token=access, **BY_EVIDENCE) as db:
        db.batch([op.gcounter("n").increment()])
        cookie = db.session.export()
        first.process.kill()
        first.process.wait()
        with serve("up", *keys, listen=first.url.removeprefix("http://")):
            with pytest.raises(SessionLost):
                next(db.gcounter("n").watch())
            assert next(db.gcounter("n").watch()) == 0
            # An imported session has no evidence. The timeout spans several calls.
            with Client(first.url, token=access, deadline=1, loss_timeout=3) as other:

                def is_reported() -> bool:
                    try:
                        other.with_session(cookie).batch([op.gcounter("n").increment()])
                    except (SessionAhead, OutcomeUnknown) as error:
                        return error.code == "session_lost"
                    raise AssertionError("the loss was not reported")

                wait_for(is_reported)


@pytest.mark.parametrize("fault", ["cut", "stall"])
def test_a_replica_without_the_broker_is_no_evidence_of_loss(fault: str) -> None:
    broker, command = variable("DAYFLY_TEST_BROKER"), node_command()
    with (
        closing(Link(broker)) as link,
        serve(*command, "--broker", broker) as writer,
        serve(*command, "--broker", link.url) as isolated,
        Client(writer.url, **BY_EVIDENCE) as db,
        # A replica that knows that it is disconnected even stops the loss timeout.
        Client(isolated.url, deadline=6, loss_timeout=0.1 if fault == "cut" else TEST_TIMEOUT) as hasty,
        Client(isolated.url, **BY_EVIDENCE) as patient,
    ):
        if fault == "cut":
            link.cut()
            wait_for(lambda: not is_ready(isolated))
        else:
            link.stall()
        db.gcounter("n").increment()
        token = db.session.export()
        with pytest.raises(SessionAhead) as ahead:
            hasty.with_session(db.session).gcounter("n").get()
        assert (ahead.value.code, db.session.export()) == ("not_yet", token)
        link.restore()
        assert patient.with_session(db.session).gcounter("n").get() == 1


@pytest.mark.parametrize("state", ["bootstrapping", "repairing"])
def test_a_replica_that_catches_up_is_no_evidence_of_loss(state: str) -> None:
    def respond(request: httpx.Request) -> httpx.Response:
        headers = {"dayfly-replica": "r", "dayfly-complete": str(state != "bootstrapping").lower()}
        after = request.headers.get("dayfly-after")
        if after == LOST or (after and state == "repairing"):
            return httpx.Response(503, json={"error": {"code": "not_yet", "message": ""}}, headers=headers)
        return httpx.Response(200, json={"members": []}, headers=headers)

    with httpx.Client(transport=httpx.MockTransport(respond)) as http:
        db = Client("http://a.invalid", http=http, deadline=2, loss_timeout=0.1).with_session(LOST)
        with pytest.raises(SessionAhead):
            db.count()
        assert db.session.export() == LOST
        state = "up to date"
        with pytest.raises(SessionLost):
            Client("http://a.invalid", http=http, **BY_EVIDENCE).with_session(db.session).count()
