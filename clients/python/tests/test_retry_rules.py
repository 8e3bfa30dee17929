"""Runs the retry cases that the JavaScript client shares, in virtual time."""

import asyncio
import json
from dataclasses import dataclass
from pathlib import Path

import httpx
import pytest

from dayfly import AsyncClient, Client, DayflyError, OutcomeUnknown
from dayfly._logins import Logins

RULES = json.loads((Path(__file__).parents[3] / "tests/fixtures/retries.json").read_text())
CLIENT_CODES = ("unreachable", "timeout", "bad_answer")
FAILURES = {"refused": httpx.ConnectError, "reset": httpx.ReadError, "timeout": httpx.ReadTimeout}
# Sessions have no asyncio API.
RUNS = [
    pytest.param(case, kind, id=f"{kind.__name__}: {case['name']}")
    for case in RULES["cases"]
    for kind in ([Client] if case["call"] == "logout" else [Client, AsyncClient])
]


@dataclass
class Sent:
    request: httpx.Request
    pause: float


class Replicas:
    def __init__(self, case, clock):
        self.sent, self._case, self._clock, self._ended_at = [], case, clock, 0

    def respond(self, request):
        attempts, url = self._case["attempts"][len(self.sent) :], request.url.host[0]
        name = attempts[0]["gets"] if attempts else self._case.get("afterwards", {}).get(url, "ok")
        response = RULES["responses"][name]
        self.sent.append(Sent(request, self._clock.now - self._ended_at))
        is_silent = response.get("failure") == "timeout"
        self._clock.sleep(request.extensions["timeout"]["read"] if is_silent else response.get("takesMs", 0) / 1000)
        self._ended_at = self._clock.now
        return to_response(response)


def to_response(response):
    if "failure" in response:
        raise FAILURES[response["failure"]](response["failure"])
    if "text" in response:
        return httpx.Response(response["status"], text=response["text"])
    body = response.get("body") or {"error": {"code": response["code"], "message": response.get("message", "no")}}
    return httpx.Response(response["status"], json=body, headers={"dayfly-replica": "r", **response.get("headers", {})})


def connect(kind, case, replicas):
    options = case.get("options", {})
    settings = {"deadline": options["deadlineMs"] / 1000} if "deadlineMs" in options else {}
    http = (httpx.Client if kind is Client else httpx.AsyncClient)(transport=httpx.MockTransport(replicas.respond))
    urls = [f"http://{letter}.invalid" for letter in case["urls"]]
    return kind(urls, http=http, timeout=5, idempotency=options.get("idempotency", True), **settings)


def make_call(db, name, options):
    key = {"idempotency_key": options["idempotencyKey"]} if "idempotencyKey" in options else {}
    limiter = db.limiter("limit", limit=9, window=60)
    calls = {
        "increment": lambda: db.gcounter("n").increment(**key),
        "get": db.gcounter("n").get,
        "peek": lambda: limiter.peek("n"),
        "reset": lambda: limiter.reset("n"),
        "logout": lambda: Logins(db, "s/").destroy("n"),
    }
    try:
        result = calls[name]()
        if isinstance(db, AsyncClient):
            asyncio.run(result)
    except DayflyError as error:
        return {"code": error.code, "outcome": "unknown" if isinstance(error, OutcomeUnknown) else "refused"}
    return "ok"


def is_within(seconds, bounds_ms):
    return bounds_ms[0] <= round(seconds * 1000) <= bounds_ms[1]


def check_attempts(case, sent):
    assert len(sent) >= len(case["attempts"]) if "afterwards" in case else len(sent) == len(case["attempts"])
    first_key = case.get("options", {}).get("idempotencyKey", sent[0].request.headers.get("idempotency-key"))
    for attempt, actual in zip(case["attempts"], sent, strict=False):
        url, headers = actual.request.url, actual.request.headers
        assert (url.host[0], url.path) == (attempt["url"], attempt.get("path", url.path))
        assert is_within(actual.pause, attempt.get("pauseMs", [0, 0])), (attempt, actual.pause)
        assert ("dayfly-retry" in headers) == attempt.get("retry", False), attempt
        if attempt.get("key", case["call"] not in ("get", "peek")):
            assert headers["idempotency-key"] == first_key
        else:
            assert "idempotency-key" not in headers


@pytest.mark.parametrize(("case", "kind"), RUNS)
def test_shared_case(case, kind, clock):
    replicas, expected = Replicas(case, clock), case["result"]
    db = connect(kind, case, replicas)
    result = make_call(db, case["call"], case.get("options", {}))
    check_attempts(case, replicas.sent)
    if expected != "ok" and expected["code"] in CLIENT_CODES:
        expected = expected | {"code": None}
    assert result == expected
    assert is_within(clock.now, case.get("elapsedMs", [0, 30_000])), clock.now
    if "nextUrl" in case:
        assert make_call(db, "get", {}) == "ok"
        assert replicas.sent[-1].request.url.host[0] == case["nextUrl"]
