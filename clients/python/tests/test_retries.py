"""Retry behaviour, tested with a scripted transport for responses that are hard to provoke."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from itertools import islice
from typing import Any

import httpx
import pytest
from httpx import Response

from dayfly import AsyncClient, Client, OutcomeUnknown, Refused, SessionLost


class Script:
    def __init__(self, *responses: Response, **settings: Any) -> None:
        self.responses, self.requests = responses, list[httpx.Request]()
        http = httpx.Client(transport=httpx.MockTransport(self.respond))
        self.db = Client(["http://a.invalid", "http://b.invalid"], http=http, **settings)
        self.counter = self.db.gcounter("n")

    def respond(self, request: httpx.Request) -> Response:
        self.requests.append(request)
        return self.responses[len(self.requests) - 1]

    def sent(self, header: str) -> list[str | None]:
        return [request.headers.get(header) for request in self.requests]

    def hosts(self) -> str:
        return "".join(request.url.host[0] for request in self.requests)


def ok(value: int = 1, **headers: str) -> Response:
    return Response(
        200, json={"value": value}, headers={f"dayfly-{k}": v for k, v in {"replica": "r", **headers}.items()}
    )


def error(status: int, code: str, retry: bool = False) -> Response:
    return Response(
        status, json={"error": {"code": code, "message": "…"}}, headers={"retry-after": "1"} if retry else {}
    )


def test_a_key_lasts_for_the_retries_of_one_write() -> None:
    script = Script(Response(502), ok(), ok())
    script.counter.increment()
    script.counter.increment()
    first, retry, second = script.sent("idempotency-key")
    assert first == retry != second
    assert script.hosts() == "abb"


def test_a_client_id_is_used_again_only_after_a_write_that_needed_no_retry() -> None:
    script = Script(ok(), Response(502), ok(), ok(), ok())
    for _ in range(3):
        script.counter.increment()
    script.counter.increment(idempotency_key=script.sent("idempotency-key")[1])
    _, ids, numbers = zip(*(str(key).split(":") for key in script.sent("idempotency-key")), strict=True)
    assert [client_id == ids[0] for client_id in ids] == [True, True, True, False, True]
    assert numbers == ("1", "2", "2", "1", "2")
    assert script.sent("dayfly-retry") == [None, None, "true", None, "true"]


def test_only_the_retry_of_a_callers_key_is_marked() -> None:
    script = Script(Response(502), ok())
    script.counter.increment(idempotency_key="mine")
    assert script.sent("dayfly-retry") == [None, "true"]


@pytest.mark.parametrize(
    "doubt", [error(503, "no_replica"), error(503, "unconfirmed"), Response(504), Response(200, json={})]
)
def test_without_keys_only_unapplied_writes_are_retried(doubt: Response) -> None:
    script = Script(error(503, "busy", retry=True), Response(429), doubt, idempotency=False)
    with pytest.raises(OutcomeUnknown):
        script.counter.increment()
    assert script.sent("idempotency-key") == [None] * 3


def test_retries_end_with_the_invocation_and_the_error_does_not_contradict_itself() -> None:
    body = {"error": {"code": "no_replica", "message": "no broker; nothing was applied"}}
    last = Response(503, json=body, headers={"retry-after": "1", "dayfly-time-left-ms": "100"})
    script = Script(error(503, "unconfirmed"), last)
    with pytest.raises(OutcomeUnknown, match="no broker") as raised:
        script.counter.increment()
    assert "nothing was applied" not in str(raised.value)
    assert len(script.requests) == 2


def test_a_final_not_yet_ends_the_wait_for_the_session_at_once() -> None:
    lost = Response(503, json={"error": {"code": "not_yet", "message": "gone"}}, headers={"dayfly-final": "true"})
    token = "01" + "ab" * 16 + "07"
    script = Script(lost, ok())
    script.db.session.join(token)
    with pytest.raises(SessionLost):
        script.counter.get()
    script.counter.get()
    assert script.sent("dayfly-after") == [token, None]


def test_a_decrement_waits_for_rights_and_not_for_stock() -> None:
    script = Script(error(503, "no_rights"), error(409, "insufficient"), ok(), idempotency=False)
    with pytest.raises(Refused, match="insufficient"):
        script.db.bcounter("n").decrement()
    assert script.hosts() == "ab"


def test_a_read_reports_the_locked_amount() -> None:
    response = Response(200, json={"value": 5, "locked": 2}, headers={"dayfly-replica": "r"})
    assert Script(response).db.bcounter("n").locked() == 2


def test_an_oversized_view_is_not_retried() -> None:
    with pytest.raises(Refused, match="view_too_large"):
        Script(error(507, "view_too_large"), ok()).db.view("v").get()


def test_an_unconfirmed_write_stays_at_its_replica() -> None:
    script = Script(error(503, "unconfirmed"), error(503, "not_yet", retry=True), ok())
    script.counter.increment()
    assert script.hosts() == "aaa"


def test_an_incomplete_replica_is_not_trusted() -> None:
    assert Script(ok(1, complete="false"), ok(2)).counter.get() == 2


def test_a_token_of_a_later_version_is_left_to_the_replica() -> None:
    script = Script(ok(context="02.x"), ok())
    script.counter.increment()
    script.counter.increment()
    assert script.sent("dayfly-after") == script.sent("dayfly-context") == [None, "02.x"]


def test_a_watch_resumes_after_its_last_whole_event_with_a_new_token() -> None:
    texts = ['id: 1\ndata: {"value":1}\n\nid: 2\ndata: {"va', ":\n\n", 'id: 3\ndata: {"value":3}\n\n']
    streams = [Response(200, text=text, headers={"content-type": "text/event-stream"}) for text in texts]
    script = Script(*streams, token=iter("xyz").__next__)
    assert list(islice(script.counter.watch(), 2)) == [1, 3]
    assert script.sent("last-event-id") == [None, "1", "1"]
    assert script.sent("authorization") == ["Bearer x", "Bearer y", "Bearer z"]
    assert script.hosts() == "aba"


class BrokenBody(httpx.SyncByteStream, httpx.AsyncByteStream):
    def __iter__(self) -> Iterator[bytes]:
        raise KeyError("a bug in a transport")

    def __aiter__(self) -> AsyncIterator[bytes]:
        raise KeyError("a bug in a transport")


def raising(exception: Exception) -> Response:
    raise exception


AFTER_SENDING: dict[str, Callable[[], Response]] = {
    "transport": lambda: raising(KeyError("a bug in a transport")),
    "event loop": lambda: raising(RuntimeError("Event loop is closed")),
    "socket": lambda: raising(OSError("bad file descriptor")),
    "body": lambda: Response(200, stream=BrokenBody()),
    "session token": lambda: ok(context="not a token"),
}


@pytest.mark.parametrize("failure", AFTER_SENDING)
def test_any_failure_after_sending_is_an_unknown_outcome(failure: str) -> None:
    transport = httpx.MockTransport(lambda _: AFTER_SENDING[failure]())
    blocking = Client("http://a.invalid", http=httpx.Client(transport=transport), deadline=0.1)
    awaited = AsyncClient("http://a.invalid", http=httpx.AsyncClient(transport=transport), deadline=0.1)
    writes: list[Callable[[], int]] = [
        blocking.gcounter("n").increment,
        lambda: asyncio.run(awaited.gcounter("n").increment()),
    ]
    for write in writes:
        with pytest.raises(OutcomeUnknown) as unknown:
            write()
        assert unknown.value.idempotency_key


def test_a_failing_token_callback_hides_no_earlier_attempt() -> None:
    script = Script(Response(502), token=["only"].pop)
    with pytest.raises(OutcomeUnknown) as unknown:
        script.counter.increment()
    assert isinstance(unknown.value.__cause__, IndexError)
    with pytest.raises(IndexError):
        script.counter.increment()
