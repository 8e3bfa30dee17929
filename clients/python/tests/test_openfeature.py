"""The provider, behind the OpenFeature SDK."""

import asyncio
import json
import threading
from collections.abc import Iterator
from queue import SimpleQueue

import pytest
from guides import ROOT, run_guide
from nodes import TEST_TIMEOUT, wait_for
from openfeature import api
from openfeature.client import OpenFeatureClient
from openfeature.evaluation_context import EvaluationContext
from openfeature.event import ProviderEvent
from openfeature.exception import ErrorCode

from dayfly import Client, op
from dayfly.openfeature import DayflyProvider

KINDS = {bool: "boolean", str: "string", int: "integer", float: "float", list: "object", dict: "object"}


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


@pytest.mark.parametrize("others", [1, 1001])
def test_change_events(db: Client, flags: OpenFeatureClient, monkeypatch: pytest.MonkeyPatch, others: int) -> None:
    monkeypatch.setattr("dayfly._flag_changes._POLL_SECONDS", 0.1 if others > 1 else 2 * TEST_TIMEOUT)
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
