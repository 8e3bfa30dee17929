"""Calls that keep arriving on one key share their round trips."""

import asyncio
import math
import random
import uuid
from contextlib import closing
from unittest.mock import patch

import httpx
import pytest
from link import Link
from nodes import TEST_TIMEOUT, node_command, serve, variable

from dayfly import AsyncClient, Client, op

TIMEOUTS = {"timeout": TEST_TIMEOUT, "deadline": TEST_TIMEOUT}
ROUNDS, VISITS_PER_ROUND = 8, 20


async def settle(count=20):
    for _ in range(count):
        await asyncio.sleep(0)


class Rounds(httpx.AsyncBaseTransport):
    """A network that delivers the requests of a round together."""

    def __init__(self):
        self._held, self._http = [], httpx.Client(timeout=TEST_TIMEOUT)

    async def handle_async_request(self, request):
        self._held.append((request, future := asyncio.get_running_loop().create_future()))
        return await future

    async def finish_one(self):
        await settle()
        held, self._held = self._held, []
        for request, future in held:
            response = self._http.send(request)
            future.set_result(httpx.Response(response.status_code, headers=response.headers, content=response.content))
        # The calls of a queue's group return one by one.
        await settle(500)

    async def aclose(self):
        self._http.close()


async def traffic(network, visit, visits_per_round=VISITS_PER_ROUND):
    """Makes each visit in its own iteration. Returns the results, and the most rounds one took."""
    began, tasks, longest, number = {}, [], 0, 0
    while number < ROUNDS or began:
        for _ in range(visits_per_round if number < ROUNDS else 0):
            tasks.append(asyncio.ensure_future(visit(len(tasks))))
            began[tasks[-1]] = number
            await settle()
        await network.finish_one()
        number += 1
        longest = max([longest, *(number - began.pop(task) for task in list(began) if task.done())])
    return [task.result() for task in tasks], longest


def in_rounds(url, check):
    async def main():
        network = Rounds()
        async with httpx.AsyncClient(transport=network) as http, AsyncClient(url, http=http, **TIMEOUTS) as db:
            await check(db, network, uuid.uuid4().hex)

    # A round can take any length of real time, which a waiting read would take for an outage.
    with patch("dayfly._retries._OUTAGE_PAUSE_SECONDS", math.inf):
        asyncio.run(main())


@pytest.mark.parametrize(("fresh", "visits"), [(False, VISITS_PER_ROUND), (True, VISITS_PER_ROUND), (False, 300)])
def test_alternating_reads_and_increments_take_two_round_trips(urls, fresh, visits):
    async def check(db, network, key):
        likes = db.gcounter(key)
        results, longest = await traffic(
            network, lambda n: likes.increment() if n % 2 else likes.get(fresh=fresh), visits
        )
        assert longest == 2
        assert results == [math.ceil(number / 2) for number in range(len(results))]

    in_rounds(urls[0], check)


def test_large_values_take_two_round_trips(urls):
    async def check(db, network, key):
        register, text = db.lwwregister(key), "{:20000}".format
        results, longest = await traffic(network, lambda n: register.get() if n % 2 else register.set(text(n)))
        assert longest == 2
        assert results == [text(number - number % 2) for number in range(len(results))]

    in_rounds(urls[0], check)


@pytest.mark.parametrize("algorithm", ["fixed", "sliding"])
@pytest.mark.parametrize(("limit", "cost", "fresh"), [(30, 1, False), (100, 3, False), (100, 3, True)])
def test_hits_and_peeks_take_two_round_trips(urls, algorithm, limit, cost, fresh):
    async def check(db, network, key):
        limiter = db.limiter(key, limit=limit, window=3600, algorithm=algorithm)
        results, longest = await traffic(
            network, lambda n: limiter.peek("a") if n % 2 else limiter.hit("a", cost=cost, fresh=fresh)
        )
        assert longest <= 2
        assert [it.remaining for it in results] == [
            max(limit % cost, limit - cost * (1 + n // 2)) for n in range(len(results))
        ]
        assert sum(it.allowed for it in results[::2]) == limit // cost

    in_rounds(urls[0], check)


def test_writes_that_are_made_at_once_take_two_requests(urls):
    requests, key = [], uuid.uuid4().hex

    async def note(request):
        requests.append(request)

    async def main():
        async with AsyncClient(
            urls[0], http=lambda: httpx.AsyncClient(event_hooks={"request": [note]}), **TIMEOUTS
        ) as db:
            return await asyncio.gather(*(db.lwwregister(key).set(number) for number in range(100)))

    assert (asyncio.run(main()), len(requests)) == (list(range(100)), 2)
    with Client(urls[0], http=lambda: httpx.Client(event_hooks={"request": [requests.append]}), **TIMEOUTS) as db:
        assert db.gather(op.lwwregister(key).set(number) for number in range(100)) == list(range(100))
    assert len(requests) == 4


def test_a_random_mix_takes_two_round_trips_and_keeps_its_order(urls):
    async def check(db, network, key):
        register, rng, values = db.lwwregister(key), random.Random(1), [None]

        async def visit(number):
            match rng.choice(["set", "batch", "delete", "get", "read"]):
                case "set":
                    values.append(number)
                    await register.set(number)
                case "batch":
                    values.append(number)
                    await db.batch([op.lwwregister(key).set(number)])
                case "delete":
                    values.append(None)
                    await register.delete()
                case "get":
                    assert values[-1] == await register.get()
                case "read":
                    assert [values[-1]] == (await db.read([register])).value

        assert (await traffic(network, visit))[1] == 2

    in_rounds(urls[0], check)


@pytest.mark.parametrize("fault", ["lost response", "no route"])
def test_each_write_counts_once_and_each_read_has_the_earlier_ones_if_mixed_groups_fail(urls, fault):
    mixed = []

    async def fail_mixed(response):
        if response.request.url.path.endswith("/mixed"):
            mixed.append(response)
            raise httpx.ReadError("lost")

    async def hide_route(request):
        if request.url.path.endswith("/mixed"):
            mixed.append(request)
            request.url = request.url.copy_with(path="/v1/unknown")

    async def main():
        hooks = {"response": [fail_mixed]} if fault == "lost response" else {"request": [hide_route]}
        async with AsyncClient(urls[0], http=lambda: httpx.AsyncClient(event_hooks=hooks), **TIMEOUTS) as db:
            likes, tasks = db.gcounter(uuid.uuid4().hex), []
            for number in range(40):
                tasks.append(asyncio.ensure_future(likes.increment() if number % 2 else likes.get()))
                await asyncio.sleep(0)
            values = await asyncio.gather(*tasks)
            assert all(value >= math.ceil(number / 2) for number, value in enumerate(values))
            assert await likes.get() == 20

    asyncio.run(main())
    assert mixed


@pytest.mark.parametrize("fault", [Link.cut, Link.stall])
def test_a_read_does_not_wait_for_a_write_that_an_outage_holds_up(fault):
    async def main(link, url):
        async with AsyncClient(url, **TIMEOUTS) as db:
            register = db.lwwregister("k")
            await register.set(1)
            fault(link)
            write = asyncio.ensure_future(register.set(2))
            await settle()
            assert await register.get() in (1, 2)
            assert not write.done()
            link.restore()
            assert [await write, await register.get()] == [2, 2]

    with closing(Link(variable("DAYFLY_TEST_BROKER"))) as link, serve(*node_command("--broker", link.url)) as node:
        asyncio.run(main(link, node.url))
