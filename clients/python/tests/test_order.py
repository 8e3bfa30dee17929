"""One client's calls on one key take effect in the order in which they were made."""

import asyncio
import os
import random
import uuid
from collections import Counter
from dataclasses import dataclass

import httpx
import pytest
from nodes import TEST_TIMEOUT

from dayfly import AsyncClient, Client, DayflyError, Refused, Unavailable, op

FIRST_SEED = int(os.environ.get("DAYFLY_FIRST_SEED", "1"))
SEEDS = range(FIRST_SEED, FIRST_SEED + 3)
TIMEOUTS = {"timeout": TEST_TIMEOUT, "deadline": TEST_TIMEOUT}
CALLS = 120


class Faults:
    """Loses requests and responses, and makes the first URL fail for good after some requests."""

    def __init__(self, seed, first_url):
        self.seen = Counter()
        self._rng, self._port = random.Random(seed), httpx.URL(first_url).port
        self._fails_at = self._rng.randrange(20, 40)

    def before(self, request):
        self.seen["request"] += 1
        if self.seen["request"] > self._fails_at and request.url.port == self._port:
            self.seen["failover"] += 1
            raise httpx.ConnectError("refused")
        if self._rng.random() < 0.05:
            raise httpx.WriteError("lost")

    def after(self, _response):
        if self._rng.random() < 0.05 or self.seen["request"] == self._fails_at + 5 or not self.seen["lost"]:
            self.seen["lost"] += 1
            raise httpx.ReadError("lost")

    async def delay_before(self, request):
        await asyncio.sleep(self._rng.choice([0, 0, 0.005]))
        self.before(request)

    async def delay_after(self, response):
        await asyncio.sleep(self._rng.choice([0, 0, 0.005]))
        self.after(response)


def random_write(rng, prefix):
    """A retried write returns the key's current value, and increments commute, so writes return nothing."""
    key, number = f"{prefix}{rng.randrange(2)}", rng.randrange(5)
    return rng.choice(
        [
            op.lwwregister(key).set(rng.random(), minimal=True),
            op.lwwregister(key).set(f"{rng.random()}{'x' * 9000}", minimal=True),
            op.lwwregister(key).expire(expires_in=rng.choice([None, 3600]), minimal=True),
            op.lwwregister(key).delete(),
            op.pncounter(key).increment(number, minimal=True),
            op.pncounter(key).decrement(number, minimal=True),
            op.pncounter(key).delete(),
            op.orset(key).add([number], minimal=True),
            op.orset(key).remove([number]),
            op.ivar(key).set(number, minimal=True),
            op.ivar(key).delete(),
        ]
    )


def random_handle(rng, db, prefix):
    return getattr(db, rng.choice(["lwwregister", "pncounter", "orset", "ivar"]))(f"{prefix}{rng.randrange(2)}")


def random_gather(rng, db, prefix, count):
    return [random_write(rng, prefix) if rng.random() < 0.6 else random_handle(rng, db, prefix) for _ in range(count)]


async def random_call(rng, db, prefix):
    key = f"{prefix}{rng.randrange(2)}"
    match rng.choice(["write"] * 6 + ["get"] * 3 + ["ttl", "read", "batch", "gather", "page"]):
        case "write":
            write = random_write(rng, prefix)
            return await db._mode.run(getattr(db, write.type)(write.key)._apply(write))
        case "get":
            return await random_handle(rng, db, prefix).get()
        case "ttl":
            return (await db.lwwregister(key).read()).expires_at is None
        case "read":
            return (await db.read([random_handle(rng, db, prefix) for _ in range(3)])).value
        case "batch":
            return await db.batch([op.pncounter(key).increment(), op.lwwregister(f"{prefix}0").set(rng.random())])
        case "gather":
            return comparable(await db.gather(random_gather(rng, db, prefix, 4), return_exceptions=True))
        case "page":
            return [(item.key.removeprefix(prefix), item.value) for item in (await db.page(prefix)).items]


def comparable(results):
    """A rejection has an unknown outcome if it follows a lost response, so only its code counts."""
    return [result.code if isinstance(result, DayflyError) else result for result in results]


def program(seed, db):
    prefix = f"{uuid.uuid4().hex}/"
    return [random_call(random.Random(f"{seed}/{index}"), db, prefix) for index in range(CALLS)]


@pytest.mark.parametrize("grouping", [True, False])
@pytest.mark.parametrize("seed", SEEDS)
def test_unawaited_calls_give_the_results_of_awaited_ones(urls, seed, grouping):
    faults = Faults(seed, urls[0])
    hooks = {"request": [faults.delay_before], "response": [faults.delay_after]}

    async def main():
        async with AsyncClient(urls, **TIMEOUTS) as db:
            expected = [(await asyncio.gather(call, return_exceptions=True))[0] for call in program(seed, db)]
        async with AsyncClient(
            urls, http=lambda: httpx.AsyncClient(event_hooks=hooks), grouping=grouping, **TIMEOUTS
        ) as db:
            actual = await asyncio.gather(*program(seed, db), return_exceptions=True)
            assert not db._mode._orders
        assert comparable(actual) == comparable(expected)

    asyncio.run(main())
    assert faults.seen["lost"] and faults.seen["failover"]


@pytest.mark.parametrize("grouping", [True, False])
@pytest.mark.parametrize("seed", SEEDS)
def test_a_blocking_gather_gives_the_results_of_single_calls(db, urls, seed, grouping):
    def calls():
        return random_gather(random.Random(seed), db, f"{uuid.uuid4().hex}/", 2 * CALLS)

    expected = [db.gather([call], return_exceptions=True)[0] for call in calls()]
    faults = Faults(seed, urls[0])
    hooks = {"request": [faults.before], "response": [faults.after]}
    with Client(urls, http=lambda: httpx.Client(event_hooks=hooks), grouping=grouping, **TIMEOUTS) as faulty:
        assert comparable(faulty.gather(calls(), return_exceptions=True)) == comparable(expected)
    assert faults.seen["lost"] and faults.seen["failover"]


@dataclass
class Held:
    request: httpx.Request
    response: asyncio.Future


class Replica:
    """Holds each request until the test responds to it."""

    def __init__(self, **settings):
        self.held = []
        http = httpx.AsyncClient(transport=httpx.MockTransport(self._hold))
        self.db = AsyncClient("http://a.invalid", http=http, grouping=False, **settings)

    async def _hold(self, request):
        self.held.append(Held(request, asyncio.get_running_loop().create_future()))
        return await self.held[-1].response

    async def start(self, *calls):
        tasks = [asyncio.ensure_future(call) for call in calls]
        await self.settle()
        return tasks

    async def respond(self, index, status=200):
        body = {"value": 1} if status == 200 else {"error": {"code": "bad_value", "message": "no"}}
        self.held[index].response.set_result(httpx.Response(status, json=body, headers={"dayfly-replica": "a"}))
        await self.settle()

    async def settle(self):
        """Lets all tasks run until they wait for a response or a turn."""
        for _ in range(50):
            await asyncio.sleep(0)


def hit(db):
    return db.limiter("l", limit=9, window=60).hit("k")


def update(db, operation):
    return db.map("k").update([operation])


PAIRS = {
    "reads": (True, lambda db: [db.gcounter("k").get(), db.gcounter("k").read()]),
    "increments": (True, lambda db: [db.pncounter("k").increment(), db.pncounter("k").decrement()]),
    "increments of fields": (True, lambda db: [update(db, op.gcounter(field).increment()) for field in "ab"]),
    "additions": (True, lambda db: [db.orset("k").add([1]), db.orset("k").add([2])]),
    "hits": (True, lambda db: [hit(db), hit(db)]),
    "other keys": (True, lambda db: [db.ivar("k").set(1), db.ivar("l").set(1)]),
    "other sessions": (True, lambda db: [db.ivar("k").set(1), db.with_session().ivar("k").set(1)]),
    "other prefix": (True, lambda db: [db.count("l"), db.ivar("k").set(1)]),
    "until": (True, lambda db: [db.gcounter("k").until(1), db.gcounter("k").increment()]),
    "watch": (True, lambda db: [anext(db.gset("k").watch_size()), db.gset("k").add([1])]),
    "other TTLs": (False, lambda db: [db.gcounter("k").increment(expires_in=it) for it in (1, None)]),
    "bounded decrement": (False, lambda db: [db.bcounter("k").increment(), db.bcounter("k").decrement()]),
    "sets of a field": (False, lambda db: [update(db, op.lwwregister("a").set(it)) for it in (1, 2)]),
    "hit and reset": (False, lambda db: [hit(db), db.limiter("l", limit=9, window=60).reset("k")]),
    "prefix and write": (False, lambda db: [db.count("k"), db.ivar("key").set(1)]),
    "write and prefix": (False, lambda db: [db.ivar("key").set(1), anext(db.keys("k"))]),
}


@pytest.mark.parametrize("pair", PAIRS)
def test_which_calls_overlap(pair):
    overlaps, calls = PAIRS[pair]

    async def main():
        replica = Replica()
        await replica.start(*calls(replica.db))
        assert len(replica.held) == (2 if overlaps else 1)

    asyncio.run(main())


def test_failed_and_cancelled_calls_release_their_successors_in_order():
    async def main():
        replica = Replica()
        tasks = await replica.start(*(replica.db.lwwregister("k").set(number) for number in range(4)))
        tasks[1].cancel()
        await replica.settle()
        assert len(replica.held) == 1
        await replica.respond(0, status=422)
        assert isinstance(tasks[0].exception(), Refused)
        tasks[2].cancel()
        await replica.settle()
        assert [held.request.content for held in replica.held] == [b'{"set":0}', b'{"set":2}', b'{"set":3}']

    asyncio.run(main())


def test_a_cancelled_gather_releases_the_calls_that_it_has_not_started():
    async def main():
        replica = Replica()
        calls = replica.db.gather(op.lwwregister("k").set(number) for number in range(300))
        gather, read = await replica.start(calls, replica.db.lwwregister("k").get())
        gather.cancel()
        await replica.settle()
        await replica.respond(1)
        assert read.result() == 1

    asyncio.run(main())


def test_a_call_whose_deadline_passes_in_the_queue_is_not_sent():
    async def main():
        replica = Replica(deadline=0.05)
        await replica.start(replica.db.lwwregister("k").set(1))
        with pytest.raises(Unavailable, match="nothing was sent"):
            await replica.db.lwwregister("k").set(2)
        assert len(replica.held) == 1

    asyncio.run(main())


def test_the_calls_of_a_blocking_gather_share_their_deadline():
    def refuse(request):
        bodies.add(request.content)
        raise httpx.ConnectError("refused")

    bodies = set()
    db = Client("http://a.invalid", http=httpx.Client(transport=httpx.MockTransport(refuse)), deadline=0.05)
    results = db.gather([op.lwwregister("k").set(number) for number in range(100)], return_exceptions=True)
    assert {type(result) for result in results} == {Unavailable}
    assert b'{"set":99}' not in bodies


def test_a_listing_holds_no_turn_while_its_consumer_runs(urls):
    async def main():
        async with AsyncClient(urls, **TIMEOUTS) as db:
            prefix = uuid.uuid4().hex
            await db.gather(op.gcounter(f"{prefix}{number}").increment() for number in range(3))
            async for key, _ in db.keys(prefix, page_size=2):
                await db.gcounter(key).delete()
            assert await db.count(prefix) == 0

    asyncio.run(main())
