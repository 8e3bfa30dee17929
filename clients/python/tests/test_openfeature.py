"""The provider, behind the OpenFeature SDK."""

import asyncio
import json
import subprocess
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from queue import SimpleQueue
from typing import Any
from unittest.mock import patch

import httpx
import pytest
from guides import ROOT, run_guide
from nodes import TEST_TIMEOUT, serve, variable, wait_for
from openfeature import api
from openfeature.client import OpenFeatureClient
from openfeature.evaluation_context import EvaluationContext
from openfeature.event import ProviderEvent
from openfeature.exception import ErrorCode, GeneralError
from openfeature.flag_evaluation import Reason
from openfeature.provider import ProviderStatus

from dayfly import Client, op
from dayfly.openfeature import DayflyProvider

KINDS = {bool: "boolean", str: "string", int: "integer", float: "float", list: "object", dict: "object"}
TOKEN_KEYS = ("--token-keys", "test:hs256:" + "made-up-" * 4)


def is_watching() -> bool:
    return any(thread.name == "dayfly-flags" for thread in threading.enumerate())


@pytest.fixture
def flags(db: Client) -> Iterator[OpenFeatureClient]:
    yield api.get_client()
    api.clear_providers()
    wait_for(lambda: not is_watching())


def test_the_cases_that_both_languages_share(db: Client, flags: OpenFeatureClient) -> None:
    api.set_provider_and_wait(DayflyProvider(db, watch=False))
    for case in json.loads((ROOT / "tests/fixtures/flags.json").read_bytes()):
        db.lwwregister(f"flags/{case['flag']}").set(case["stored"])
        value = case.get("value", "")
        evaluate = getattr(flags, f"get_{KINDS[type(value)]}_details")
        details = evaluate(case["flag"], type(value)(), EvaluationContext(case["targetingKey"]))
        assert (details.value, details.reason) == (value, case.get("reason", "ERROR")), case
        assert (details.error_code and details.error_code.value) == case.get("error"), case


def test_types(db: Client, flags: OpenFeatureClient) -> None:
    api.set_provider_and_wait(DayflyProvider(db, prefix="typed/", watch=False))
    db.batch([op.lwwregister("typed/int").set(2), op.lwwregister("typed/float").set(2.0)])
    db.batch([op.dwflag("typed/on").enable(), op.ewflag("typed/off").disable()])
    assert flags.get_float_value("int", 0.0) == flags.get_integer_value("float", 0) == 2
    assert asyncio.run(flags.get_boolean_value_async("on", False))
    assert not flags.get_boolean_value("off", True)
    assert flags.get_integer_details("on", 0).error_code == ErrorCode.TYPE_MISMATCH
    assert flags.get_string_details("absent", "").error_code == ErrorCode.FLAG_NOT_FOUND


def test_a_definition_is_parsed_once_and_not_shared(db: Client, flags: OpenFeatureClient) -> None:
    db.lwwregister("parsed/theme").set({"value": {"colors": ["teal"]}, "overrides": {"anna": {}}})
    api.set_provider_and_wait(DayflyProvider(db, prefix="parsed/"))
    with patch("dayfly.openfeature.json", wraps=json) as parser:
        for _ in range(3):
            theme: Any = flags.get_object_value("theme", {})
            assert theme == {"colors": ["teal"]}
            theme["colors"].append("changed")
    assert parser.loads.call_count == 1


@pytest.mark.parametrize("others", [1, 1001])
def test_change_events(db: Client, flags: OpenFeatureClient, monkeypatch: pytest.MonkeyPatch, others: int) -> None:
    monkeypatch.setattr("dayfly._flag_source._POLL_SECONDS", 0.1 if others > 1 else 2 * TEST_TIMEOUT)
    prefix, events = f"events{others}/", SimpleQueue[list[str] | None]()
    existing = [op.ewflag(f"{prefix}{number}") for number in range(others)]
    db.batch(flag.enable() for flag in existing)
    api.set_provider_and_wait(DayflyProvider(db, prefix=prefix))
    flags.add_handler(ProviderEvent.PROVIDER_CONFIGURATION_CHANGED, lambda event: events.put(event.flags_changed))
    last = op.lwwregister(f"{prefix}last")
    for change in (last.set(1), last.set(True), last.delete()):
        db.batch([change])
        assert events.get(timeout=TEST_TIMEOUT) == ["last"]
    db.batch(flag.delete() for flag in existing)


def test_integer_ids_and_variants(db: Client, flags: OpenFeatureClient) -> None:
    api.set_provider_and_wait(DayflyProvider(db))
    rollout = [{"percent": 0, "value": "none"}, {"percent": 100, "value": "all"}]
    db.lwwregister("flags/ids").set({"value": "off", "overrides": {"7": "seven"}, "rollout": rollout})
    results = [flags.get_string_details("ids", "", EvaluationContext(id)) for id in (7, 1, None)]  # type: ignore[arg-type]
    assert [(it.value, it.variant) for it in results] == [
        ("seven", "override"),
        ("all", "rollout-2"),
        ("off", "default"),
    ]


def test_a_watch_replaces_requests_but_never_hides_an_own_write(urls: list[str], flags: OpenFeatureClient) -> None:
    paths = list[str]()
    with httpx.Client(event_hooks={"request": [lambda request: paths.append(request.url.path)]}) as http:
        db = Client(urls, http=http, deadline=TEST_TIMEOUT)
        api.set_provider_and_wait(DayflyProvider(db, prefix="live/"))

        def needs_no_request() -> bool:
            db.gcounter("unrelated").increment()
            paths.clear()
            return flags.get_integer_value("n", -1) == 19 and not paths

        for value in range(20):
            db.lwwregister("live/n").set(value)
            assert flags.get_integer_value("n", -1) == value
        wait_for(needs_no_request)
        api.shutdown()


@pytest.mark.parametrize("watch", [True, False])
def test_flags_outlast_an_outage(flags: OpenFeatureClient, tmp_path: Path, watch: bool) -> None:
    command = ("up", "--replicas", "1", "--data", str(tmp_path), "--confirm", "stored")
    with serve(*command) as server:
        db = Client(server.url, deadline=3)
        db.with_session().lwwregister("flags/payments").set(False)
        api.set_provider_and_wait(DayflyProvider(db, watch=watch))
        assert not flags.get_boolean_value("payments", True)

    def is_stale() -> bool:
        details = flags.get_boolean_details("payments", True)
        assert not details.value
        return details.reason == Reason.STALE

    wait_for(is_stale)
    assert flags.get_provider_status() == ProviderStatus.STALE
    with pytest.raises(GeneralError, match="cannot load"):
        api.set_provider_and_wait(DayflyProvider(db), "late")
    assert api.get_client("late").get_provider_status() == ProviderStatus.ERROR
    with serve(*command, listen=server.url.removeprefix("http://")), db:
        wait_for(lambda: not is_stale())
        wait_for(lambda: api.get_client("late").get_provider_status() == ProviderStatus.READY)
        assert flags.get_provider_status() == ProviderStatus.READY
        api.shutdown()


@pytest.mark.parametrize("watch", [True, False])
def test_keys_that_disagree_are_logged_once(
    db: Client, flags: OpenFeatureClient, caplog: pytest.LogCaptureFixture, watch: bool
) -> None:
    prefix = f"twins-{watch}/"
    api.set_provider_and_wait(DayflyProvider(db, prefix=prefix, watch=watch))
    db.batch([op.dwflag(f"{prefix}sale").enable(), op.ewflag(f"{prefix}sale").disable()])
    assert [flags.get_boolean_value("sale", default) for default in (True, False)] == [False, False]
    assert sum("exists as ewflag and dwflag" in line for line in caplog.messages) == 1


def make_token(*arguments: str) -> str:
    command = [variable("DAYFLY"), "token", "make", *TOKEN_KEYS, *arguments]
    return subprocess.check_output(command, text=True).strip()


@pytest.fixture(scope="module")
def guarded_url() -> Iterator[str]:
    with serve("up", "--replicas", "1", *TOKEN_KEYS) as server:
        with Client(server.url, token=make_token("--may", "read,write"), deadline=TEST_TIMEOUT) as db:
            db.lwwregister("flags/sale").set(True)
        yield server.url


@pytest.mark.parametrize("watch", [True, False])
def test_a_rejection_fails_the_initialization(guarded_url: str, flags: OpenFeatureClient, watch: bool) -> None:
    for path, token, code in [
        ("", None, "no_token"),
        ("", "wrong", "bad_token"),
        ("", make_token("--may", "read,watch", "--prefix", "other/"), "forbidden"),
        ("", make_token("--may", "write"), "forbidden"),
        ("/wrong", make_token("--may", "read,watch"), "no_such_path"),
    ]:
        with Client(guarded_url + path, token=token, deadline=TEST_TIMEOUT) as db:
            with pytest.raises(GeneralError, match=code):
                api.set_provider_and_wait(DayflyProvider(db, watch=watch))
            assert flags.get_provider_status() == ProviderStatus.ERROR
            api.clear_providers()


@pytest.mark.parametrize(("status", "expected"), [(200, "ERROR"), (404, "ERROR"), (429, "READY"), (502, "READY")])
def test_a_wrong_server_is_not_an_outage(flags: OpenFeatureClient, status: int, expected: str) -> None:
    transport = httpx.MockTransport(lambda _: httpx.Response(status, text="<html>"))
    with httpx.Client(transport=transport) as http, suppress(GeneralError):
        api.set_provider_and_wait(DayflyProvider(Client("http://127.0.0.1:1", http=http, deadline=1), watch=False))
    assert flags.get_provider_status() == ProviderStatus[expected]


@pytest.mark.parametrize(("is_early_valid", "expected"), [(False, "READY"), (True, "ERROR")])
def test_the_latest_request_sets_the_status(
    guarded_url: str, flags: OpenFeatureClient, is_early_valid: bool, expected: str
) -> None:
    valid = make_token("--may", "read")
    early, late = (valid, "wrong") if is_early_valid else ("wrong", valid)
    current, started, overtaken = valid, threading.Event(), threading.Event()

    def token() -> str:
        if threading.current_thread() is not slow:
            return current
        started.set()
        overtaken.wait(TEST_TIMEOUT)
        return early

    slow = threading.Thread(target=flags.get_boolean_value, args=("sale", False))
    with Client(guarded_url, token=token, deadline=TEST_TIMEOUT) as db:
        api.set_provider_and_wait(DayflyProvider(db, watch=False))
        slow.start()
        assert started.wait(TEST_TIMEOUT)
        current = late
        flags.get_boolean_value("sale", False)
        overtaken.set()
        slow.join()
        assert flags.get_provider_status() == ProviderStatus[expected]
        api.shutdown()


@pytest.mark.parametrize("watch", [True, False])
def test_a_later_rejection_is_an_error_until_it_ends(guarded_url: str, flags: OpenFeatureClient, watch: bool) -> None:
    def shows(reason: Reason, status: ProviderStatus) -> bool:
        details = flags.get_boolean_details("sale", False)
        return (details.value, details.reason, flags.get_provider_status()) == (True, reason, status)

    # Without the right to watch, no stream outlives the change of the token.
    token = valid = make_token("--may", "read")
    with Client(guarded_url, token=lambda: token, deadline=TEST_TIMEOUT) as db:
        api.set_provider_and_wait(DayflyProvider(db, watch=watch))
        assert shows(Reason.STATIC, ProviderStatus.READY)
        token = "wrong"
        wait_for(lambda: shows(Reason.STALE, ProviderStatus.ERROR))
        token = valid
        wait_for(lambda: shows(Reason.STATIC, ProviderStatus.READY))
        assert flags.get_boolean_details("x" * 2000, False).error_code == ErrorCode.GENERAL
        assert flags.get_provider_status() == ProviderStatus.READY
        api.shutdown()


def test_nothing_is_watched_or_cached_on_lambda(
    db: Client, flags: OpenFeatureClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_LAMBDA_RUNTIME_API", "unused")
    api.set_provider_and_wait(DayflyProvider(db))
    for value in (1, 2):
        db.with_session().lwwregister("flags/lambda").set(value)
        assert flags.get_integer_value("lambda", 0) == value
    assert not is_watching()


def test_the_example_of_the_guide(urls: list[str], flags: OpenFeatureClient) -> None:
    with run_guide("feature-flags.md", urls[0])["db"]:
        assert not flags.get_boolean_value("checkout", True)
        api.shutdown()
