import asyncio
import hashlib
import re
import time
from datetime import timedelta
from pathlib import Path
from typing import Any

import httpx
import pytest
from nodes import TEST_TIMEOUT, wait_for

from dayfly import AsyncClient, Client, Refused
from dayfly._limiter import Algorithm

each_algorithm = pytest.mark.parametrize("algorithm", ["fixed", "sliding"])


@each_algorithm
def test_costs_count_per_id_and_a_rejected_hit_writes_nothing(db: Client, algorithm: Algorithm) -> None:
    limiter, user = db.limiter("costs", limit=5, window=3600, algorithm=algorithm), "../a b?é"
    assert limiter.hit(user, cost=3).remaining == 2
    written = db.session.export()
    rejected = limiter.hit(user, cost=3)
    assert (bool(rejected), rejected.remaining, db.session.export()) == (False, 2, written)
    assert 0 < rejected.retry_after <= 3960
    assert limiter.hit(user, cost=2)
    assert not limiter.peek(user)
    assert limiter.peek("other").remaining == 5
    limiter.reset(user)
    assert limiter.hit(user).remaining == 4


@each_algorithm
def test_exactly_the_limit_of_concurrent_hits_is_allowed(urls: list[str], algorithm: Algorithm) -> None:
    async def main() -> None:
        async with AsyncClient(urls[0], timeout=TEST_TIMEOUT, deadline=TEST_TIMEOUT) as db:
            limiter = db.limiter("burst", limit=5, window=3600, algorithm=algorithm)
            assert sum(hit.allowed for hit in await asyncio.gather(*(limiter.hit("a") for _ in range(40)))) == 5
            with Client(urls[1], timeout=TEST_TIMEOUT, deadline=TEST_TIMEOUT) as other:
                wider = other.with_session(db.session).limiter("burst", limit=100, window=3600, algorithm=algorithm)
                wait_for(lambda: wider.peek("a").remaining == 95)
            await limiter.reset("a")
            assert await limiter.peek("a", cost=5)

    asyncio.run(main())


@each_algorithm
def test_a_steady_sender_is_allowed_again_and_no_key_remains(db: Client, algorithm: Algorithm) -> None:
    limiter = db.limiter("short", limit=1, window=0.2, algorithm=algorithm)
    for _ in range(3):
        wait_for(lambda: limiter.hit("a"))
    wait_for(lambda: db.count("short/") == 0)


def test_a_fixed_window_keeps_its_deadline_and_restores_a_lost_one(db: Client) -> None:
    limiter = db.limiter("deadline", limit=2, window=3600)
    assert limiter.hit("a").reset_at == limiter.hit("a").reset_at
    db.pncounter("deadline/a").expire(expires_in=None)
    assert not limiter.hit("a")
    assert db.pncounter("deadline/a").read().expires_at


def test_a_late_refund_does_not_reach_the_next_window(db: Client, urls: list[str]) -> None:
    counter = db.pncounter("late/a")

    def interfere(request: httpx.Request) -> None:
        # A server of 0.3.0 ignores the ceiling, so the hit needs a refund.
        request.headers["prefer"] = request.headers["prefer"].replace("if-at-most", "unknown")
        if b"increment" in request.content:
            counter.increment()
        if b"decrement" in request.content:
            wait_for(lambda: counter.get() == 0)

    with httpx.Client(event_hooks={"request": [interfere]}) as http:
        slow = Client(urls[0], http=http, timeout=TEST_TIMEOUT, deadline=TEST_TIMEOUT)
        assert not slow.limiter("late", limit=1, window=0.2).hit("a")
    assert not counter.read().exists


def test_a_sliding_hit_counts_for_a_window_rounded_up_to_a_tenth(db: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    limiter = db.limiter("clock", limit=5, window=100 * 60, algorithm="sliding")
    for minute, cost, expected in [
        (1, 2, (True, 3, 0)),
        (95, 3, (True, 0, 0)),
        (105, 2, (False, 0, 5)),
        (105, 3, (False, 0, 95)),
        (110, 2, (True, 0, 0)),
        (199, 1, (False, 0, 1)),
        (200, 1, (True, 2, 0)),
    ]:
        for module in ("_limiter", "_limit_windows"):
            monkeypatch.setattr(f"dayfly.{module}.now_ms", lambda minute=minute: minute * 60_000)
        hit = limiter.hit("a", cost=cost)
        assert (hit.allowed, hit.remaining, hit.retry_after / 60) == expected


@pytest.mark.parametrize(("name", "value"), [("limit", 0), ("limit", "2"), ("window", 0), ("algorithm", "leaky")])
def test_an_invalid_setting_is_named(db: Client, name: str, value: object) -> None:
    settings: dict[str, Any] = {"limit": 2, "window": 1, name: value}
    with pytest.raises(ValueError, match=name):
        db.limiter("a", **settings)


@pytest.mark.parametrize("cost", [0, -1, 1.5, 3])
def test_an_invalid_cost_is_rejected(db: Client, cost: int) -> None:
    with pytest.raises(ValueError, match="cost"):
        db.limiter("a", limit=2, window=1).hit("a", cost=cost)


@each_algorithm
def test_only_ids_that_do_not_fit_are_hashed(db: Client, algorithm: Algorithm) -> None:
    name = f"long-{algorithm[:2]}"
    limiter = db.limiter(name, limit=1, window=timedelta(hours=1), algorithm=algorithm)
    fitting, long = "é" * 508, "é" * 508 + "x"
    assert [limiter.hit(id).allowed for id in (fitting, long) * 2] == [True, True, False, False]
    digest = hashlib.sha256(long.encode()).hexdigest()
    assert {key for key, _ in db.keys(name)} == {f"{name}/{fitting}", f"{name}/sha256:{digest}"}


def test_the_example_of_the_guide(urls: list[str]) -> None:
    guide = (Path(__file__).parents[3] / "docs/guides/rate-limits.md").read_text()
    [code] = re.findall(r"```python\n(.*?)```", guide, re.S)
    names: dict[str, Any] = {}
    exec(code.replace("http://127.0.0.1:8080", urls[0]), names)
    assert names["decision"].remaining == 99


@each_algorithm
def test_hits_count_in_the_process_while_the_replica_is_busy(urls: list[str], algorithm: Algorithm) -> None:
    rejections = ["busy"]

    class Rejecting(httpx.HTTPTransport):
        def handle_request(self, request: httpx.Request) -> httpx.Response:
            is_best_effort = "confirm=best-effort" in request.headers.get("prefer", "")
            if not (is_best_effort and rejections):
                return super().handle_request(request)
            error = {"error": {"code": rejections[0], "message": "rejected"}}
            return httpx.Response(503 if rejections == ["busy"] else 403, json=error, headers={"retry-after": "1"})

    with httpx.Client(transport=Rejecting()) as http:
        db = Client(urls[0], http=http, timeout=TEST_TIMEOUT, deadline=TEST_TIMEOUT)
        limiter = db.limiter("held", limit=3, window=3600, algorithm=algorithm)
        assert [limiter.hit("a").allowed for _ in range(5)] == [True] * 3 + [False] * 2
        rejections[0] = "confirm_forbidden"
        with pytest.raises(Refused):
            db.gcounter("held").increment(confirm="best-effort")
        assert db.limiter("held", limit=9, window=3600, algorithm=algorithm).hit("a").remaining == 5
    with Client(urls[0], timeout=TEST_TIMEOUT, deadline=TEST_TIMEOUT) as other:
        assert other.limiter("held", limit=9, window=3600, algorithm=algorithm).peek("a").remaining == 5


def test_a_hit_takes_one_request_even_if_it_is_rejected(urls: list[str]) -> None:
    methods = list[str]()
    with httpx.Client(event_hooks={"request": [lambda request: methods.append(request.method)]}) as http:
        db = Client(urls[0], http=http, timeout=TEST_TIMEOUT, deadline=TEST_TIMEOUT)
        assert [db.limiter("flood", limit=2, window=3600).hit("a").allowed for _ in range(4)] == [1, 1, 0, 0]
    assert methods == ["POST"] * 4


@each_algorithm
def test_a_shorter_window_needs_its_own_name_or_a_deployment(urls: list[str], algorithm: Algorithm) -> None:
    with Client(urls[0], deadline=TEST_TIMEOUT) as before, Client(urls[0], deadline=TEST_TIMEOUT) as after:
        before.limiter("changed", limit=1, window=3600, algorithm=algorithm).hit("anna")
        with pytest.raises(ValueError, match="its own name"):
            before.limiter("changed", limit=1, window=60, algorithm=algorithm)
        decision = after.limiter("changed", limit=1, window=60, algorithm=algorithm).hit("anna")
        assert decision.reset_at < (time.time() + 120) * 1000
