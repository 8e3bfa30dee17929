"""Each call, against healthy nodes."""

import asyncio
import re
import subprocess
from collections.abc import Callable
from contextlib import aclosing, closing
from pathlib import Path
from typing import Any

import httpx
import pytest
from nodes import TEST_TIMEOUT, cluster, variable, wait_for
from typing_extensions import assert_type

from dayfly import AsyncClient, Client, Item, NotReached, Refused, SessionAhead, op
from dayfly._session import decode


def test_a_write_returns_no_collection_unless_asked(urls: list[str]) -> None:
    lengths = []
    with httpx.Client(event_hooks={"response": [lambda it: lengths.append(len(it.read()))]}) as http:
        client, long = Client(urls, http=http, deadline=TEST_TIMEOUT), "x" * 1000
        elements, fields = client.orset("filled"), client.map("filled")
        assert assert_type(elements.add([long]), None) is None
        assert assert_type(elements.remove(["absent"]), None) is None
        assert assert_type(fields.update([op.lwwregister("a").set(long)]), None) is None
        assert assert_type(fields.remove(["absent"]), None) is None
        assert assert_type(client.pair("filled").update(op.lwwregister("fst").set(long)), None) is None
        assert assert_type(fields.expire(expires_in=600), bool) is True
        assert elements.expire_items([long], expires_in=600) is True
        assert [length < 100 for length in lengths] == [True] * 7
        assert assert_type(elements.add([long], minimal=False), list[Any]) == [long]


def test_every_type(db: Client) -> None:
    assert assert_type(db.gcounter("t").get(), int) == 0
    assert assert_type(db.gcounter("t").increment(2**64 - 1), int) == 2**64 - 1
    assert db.pncounter("t").decrement(2**53 + 1) == -(2**53) - 1
    assert db.gset("t").add({2, 1}, minimal=False) == db.gset("t").until({1}) == [1, 2]
    for elements in (db.orset("t"), db.rwset("t"), db.twopset("t")):
        elements.add(["a", {"b": 10**30 + 1}])
        assert elements.remove(["a"], minimal=False) == [{"b": 10**30 + 1}]
    assert db.twopset("t").add(["a"], minimal=False) == [{"b": 10**30 + 1}]
    assert db.lexcounter("t").decrement(2) == -2
    assert db.pair("t").get() == {}
    db.pair("t").update(op.gcounter("fst").increment())
    sides = db.pair("t").update(op.gset("snd").add([2]), minimal=False)
    assert sides == {"fst": {"gcounter": 1}, "snd": {"gset": [2]}}
    assert not db.lwwregister("t").read().exists
    assert db.lwwregister("t").set(None) is None
    assert db.lwwregister("t").read().exists
    assert assert_type(db.mvregister("t").set("ü"), list[Any]) == ["ü"]
    assert [db.maxregister("t").set(n) for n in (1.5, 0)] == [1.5, 1.5]
    assert [db.minregister("t").set(n) for n in (0, 1.5)] == [0, 0]
    for flag in (db.ewflag("t"), db.dwflag("t")):
        assert (flag.get(), flag.enable(), flag.disable()) == (False, True, False)
    db.ivar("t").set(1)
    with pytest.raises(Refused) as rejection:
        db.ivar("t").set(2)
    assert (rejection.value.status, rejection.value.code) == (409, "already_set")


def test_a_bounded_counter_never_oversells(db: Client, urls: list[str]) -> None:
    async def sell(url: str) -> bool:
        async with AsyncClient(url, timeout=TEST_TIMEOUT, deadline=TEST_TIMEOUT) as shop:
            try:
                await shop.with_session(db.session).bcounter("tickets").decrement()
            except Refused as rejection:
                assert rejection.code == "insufficient"
                return False
            return True

    async def main() -> int:
        return sum(await asyncio.gather(*map(sell, urls * 4)))

    tickets = db.bcounter("tickets")
    assert asyncio.run(main()) == 0
    tickets.increment(5)
    assert asyncio.run(main()) == 5
    assert tickets.unlock() == tickets.locked() == 0


def test_views(db: Client) -> None:
    names, query = db.view("v/.."), {"from": {"prefix": "view/"}, "steps": [{"map": "/key"}]}
    names.define(query)
    db.view("v/count").define({"from": {"view": names.name}, "steps": [{"count": True}]})
    with closing(names.watch()) as values:
        assert next(values) == []
        db.gcounter("view/a").increment()
        assert next(values) == names.get() == names.until(["view/a"]) == ["view/a"]
    with pytest.raises(NotReached):
        db.view("v/count").until(2, timeout=0.1)
    first, second = (view for view in db.views(page_size=1) if view.name.startswith("v/"))
    assert (first.name, first.definition, second.name) == ("v/..", query, "v/count")
    names.delete()
    for name, code in (("v/..", "no_such_view"), ("v/count", "broken_view")):
        with pytest.raises(Refused, match=code):
            db.view(name).get()


def test_triggers(db: Client) -> None:
    stop, shown = db.trigger("stop/1"), db.gcounter("shown")
    stop.define(shown, 2, write=[op.gcounter("fired").increment()])
    assert stop.get().state == "waiting"
    shown.increment(2)
    wait_for(lambda: stop.get().state == "done")
    assert db.gcounter("fired").get() == 1
    assert stop.get() in db.triggers(page_size=1)
    with pytest.raises(Refused, match=r"trigger.hosts"):
        stop.define(shown, 1000, call={"url": "http://127.0.0.1:9/"})
    stop.delete()
    with pytest.raises(Refused, match="no_such_trigger"):
        stop.get()


def test_maps(db: Client) -> None:
    scores = db.map("scores")
    assert scores.top(1) == []
    scores.update(
        [op.gcounter("a,b").increment(3), op.gcounter("c").increment(), op.map("d").update([op.ewflag("e").enable()])]
    )
    assert scores.fields(["a,b"]) == {"a,b": {"gcounter": 3}}
    assert scores.top(1) == next(scores.watch_top(1)) == [Item("a,b", "gcounter", 3)]
    assert scores.remove(["a,b", "c"], minimal=False) == {"d": {"map": {"e": {"ewflag": True}}}}


@pytest.mark.parametrize(
    "key", [".", "..", "a/b", "a/../b", "%2E", "a b+c?d#e&", "\n\u2028🪰", "ü" * 512], ids=range(8)
)
def test_any_text_is_a_key(db: Client, key: str) -> None:
    register = db.lwwregister(key)
    register.set(key)
    assert register.get() == register.read().value == next(register.watch()) == register.until(key) == key
    assert (key, "lwwregister") in db.keys(key)
    register.delete()
    assert not register.read().exists


def test_batches_and_listings(db: Client) -> None:
    items = [Item(f"list/{n}", "gcounter", n) for n in range(1, 8)]
    with closing(db.watch_prefix("list/")) as pages:
        assert next(pages).items == []
        db.batch(op.gcounter(item.key).increment(item.value) for item in items)
        assert next(pages).items == items
    with pytest.raises(Refused, match="operation 1"):
        db.batch([op.gcounter("list/1").delete(), op.gcounter("list/2").increment(-1)])
    assert list(db.items("list/", page_size=2)) == items
    assert [key for key, _ in db.keys("list/", page_size=3)] == [item.key for item in items]
    assert db.page("list/", after=db.page("list/", limit=5).next).items == items[5:]
    assert (db.count("list/"), db.count("list/", type="orset"), db.top(1, "list/")) == (7, 0, items[6:])
    assert db.read([db.gcounter("list/2"), db.orset("list/2")]).value == [2, []]


def test_members(db: Client) -> None:
    names = [member["name"] for member in next(m for m in db.watch_members() if len(m) == 2)]
    assert [member["name"] for member in db.members()] == names
    assert db.status()["name"] in names


def test_expiry(db: Client) -> None:
    lease = db.lwwregister("lease")
    lease.set(1, expires_in=3600)
    lease.set(2)
    assert lease.read().expires_at
    lease.set(3, expires_in=None)
    assert lease.read().expires_at is None
    lease.set(4, expires_in=0.2)
    wait_for(lambda: not lease.read().exists)


def test_only_observed_elements_are_removed(db: Client) -> None:
    cart = db.orset("observed")
    nothing = cart.read()
    cart.add(["apples"])
    apples = cart.read()
    cart.add(["pears"])
    cart.delete(observed=nothing)
    assert cart.get() == ["apples", "pears"]
    cart.delete(observed=apples)
    assert cart.get() == ["pears"]


def test_a_caller_supplied_idempotency_key_counts_once(db: Client) -> None:
    assert [db.gcounter("paid").increment(idempotency_key="order-1") for _ in range(2)] == [1, 1]


def test_a_session_sees_its_writes_at_a_replica_that_lags() -> None:
    with (
        cluster(2, "--confirm", "local", "--burst-ms", "500") as nodes,
        Client(nodes[0].url) as a,
        Client(nodes[1].url) as b,
    ):
        # Enough writes that the sequence number takes several bytes.
        a.gset("s").add(range(300))
        a.gset("s").add([300])
        moved = b.with_session(a.session.export())
        assert len(moved.gset("s").add([301], minimal=False)) == 302
        assert len(decode(moved.session.export()) or {}) == 2
        assert len(a.with_session(moved.session).gset("s").get()) == 302
        assert b.session.export() == ""


def test_a_session_without_a_loss_timeout_can_be_reset(db: Client) -> None:
    db.gcounter("wiped").increment()
    with cluster(1) as [node], Client(node.url, deadline=3, loss_timeout=None) as new:
        new.session.join(db.session.export())
        counter = new.gcounter("wiped")
        attempts: list[Callable[[], int]] = [
            counter.get,
            lambda: next(counter.watch()),
            lambda: counter.until(1, timeout=0.1),
        ]
        for attempt in attempts:
            with pytest.raises(SessionAhead, match=r"session\.reset"):
                attempt()
        assert new.status()["complete"]
        with pytest.raises(Refused, match=r"bad_context.*session\.reset"):
            new.with_session("damaged").count()
        new.session.reset()
        assert counter.get() == 0


def test_asyncio(urls: list[str]) -> None:
    async def main() -> None:
        async with AsyncClient(urls, timeout=TEST_TIMEOUT, deadline=TEST_TIMEOUT) as db:
            votes = db.gcounter("votes")
            async with aclosing(votes.watch()) as values:
                assert assert_type(await anext(values), int) == 0
                endless = asyncio.create_task(votes.until(1000))
                reached, *_ = await asyncio.gather(votes.until(20), *(votes.increment() for _ in range(20)))
                assert reached == assert_type(await votes.get(), int) == 20
                assert await anext(values) > 0
            endless.cancel()
            with pytest.raises(asyncio.CancelledError):
                await endless
            with pytest.raises(NotReached):
                await votes.until(21, timeout=0.1)
            assert [item.value async for item in db.items("votes")] == [20]

    asyncio.run(main())


def test_tokens() -> None:
    def token(*arguments: str) -> str:
        return subprocess.check_output([variable("DAYFLY"), "token", *arguments], text=True).strip()

    async def main(url: str) -> None:
        async with AsyncClient(url, token=lambda: asyncio.to_thread(token, "make", *keys, "--may", "read")) as db:
            assert await db.gcounter("n").get() == 1

    keys = ["--token-keys", token("key")]
    with cluster(1, *keys) as [node]:
        with Client(node.url) as db, pytest.raises(Refused, match="401 no_token"):
            db.count()
        blind = token("make", *keys, "--may", "write,watch")
        with Client(node.url, token=blind, headers={"Authorization": "Basic of-a-proxy"}) as db:
            db.batch([op.gcounter("n").increment()])
            assert next(db.gcounter("n").watch()) == 1
        asyncio.run(main(node.url))


BAD_INPUT: dict[str, Callable[[Any], object]] = {
    "at least one URL": lambda _: Client([]),
    "must have the form": lambda _: Client("127.0.0.1:8080"),
    "deadline must": lambda _: Client(deadline=0),
    "loss_timeout must": lambda _: Client(loss_timeout=0),
    "1 to 1024 bytes": lambda db: db.orset(""),
    "a name must be a str": lambda db: db.orset(7),
    "expected a list": lambda db: db.orset("bad").add("anna"),
    "unknown option: expires": lambda db: db.orset("bad").add([1], expires=3),
    "not JSON compliant": lambda db: db.maxregister("bad").set(float("nan")),
    "printable ASCII": lambda db: db.ewflag("bad").enable(idempotency_key="a\nb"),
    "nothing was removed": lambda db: db.orset("bad").delete(observed=None),
    "named twice": lambda db: db.map("bad").update([op.ewflag("a").enable(), op.dwflag("a").enable()]),
    "a pair has": lambda db: db.pair("bad").update(op.ewflag("third").enable()),
    "one of write": lambda db: db.trigger("bad").define(db.view("bad"), 1),
    "handle of a key or view": lambda db: db.trigger("bad").define("bad", 1, write=[]),
    "takes no observed": lambda db: db.batch([op.orset("bad").delete(observed="01")]),
    "expected operations": lambda db: db.batch([1]),
    "a session token": lambda db: db.with_session("a\nb"),
}


@pytest.mark.parametrize("message", BAD_INPUT)
def test_bad_input(db: Client, message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=message):
        BAD_INPUT[message](db)


def test_the_examples_of_the_readme(urls: list[str]) -> None:
    code = "".join(re.findall(r"```python\n(.*?)```", (Path(__file__).parents[1] / "README.md").read_text(), re.S))
    names: dict[str, Any] = {}
    exec(code.replace("http://127.0.0.1:8080", urls[0]), names)
    names["db"].close()
