"""Concurrent calls that share a request."""

import asyncio
import uuid

import httpx
import pytest
from nodes import TEST_TIMEOUT

from dayfly import AsyncClient, Client, Refused, Unavailable, op

TIMEOUTS = {"timeout": TEST_TIMEOUT, "deadline": TEST_TIMEOUT}


class Proxy(httpx.AsyncHTTPTransport):
    """Records the paths, and lets `intercept` handle the groups."""

    def __init__(self, intercept=None):
        super().__init__()
        self.paths, self.intercept = [], intercept

    async def handle_async_request(self, request):
        self.paths.append(request.url.path)
        send = super().handle_async_request
        return await (
            self.intercept(request, send) if self.intercept and "/group/" in request.url.path else send(request)
        )


def run(urls, proxy, body, **settings):
    async def main():
        async with (
            httpx.AsyncClient(transport=proxy) as http,
            AsyncClient(urls, http=http, **TIMEOUTS | settings) as db,
        ):
            await body(db, db.gcounter(uuid.uuid4().hex))

    asyncio.run(main())


async def increment_ten_times(_db, counter):
    assert sorted(await asyncio.gather(*(counter.increment() for _ in range(10)))) == list(range(1, 11))


def test_concurrent_calls_share_requests_and_keep_their_own_results(urls):
    async def body(db, counter):
        writes = [counter.increment(2), counter.increment(-1), counter.increment(3, minimal=True)]
        first, rejected, minimal = await asyncio.gather(*writes, return_exceptions=True)
        assert (first, type(rejected), minimal) == (2, Refused, None)
        value, missing, reading = await asyncio.gather(counter.get(), db.gset(counter.key).get(), counter.read())
        assert (value, missing, reading.value) == (5, [], 5) and reading.context

    proxy = Proxy()
    run(urls[0], proxy, body)
    assert proxy.paths == ["/v1/group/writes", "/v1/group/reads"]


def test_grouping_can_be_turned_off(urls):
    proxy = Proxy()
    run(urls[0], proxy, increment_ten_times, grouping=False)
    assert len(proxy.paths) == 10


def test_a_proxy_without_the_routes_gets_one_group_at_each(urls):
    async def reject(_request, _send):
        return httpx.Response(404, text="not found")

    async def body(db, counter):
        await increment_ten_times(db, counter)
        assert await asyncio.gather(counter.get(), counter.get()) == [10, 10]

    proxy = Proxy(reject)
    run(urls[0], proxy, body)
    assert [path for path in proxy.paths if "/group/" in path] == ["/v1/group/writes", "/v1/group/reads"]


def test_a_group_whose_response_is_lost_is_applied_once(urls):
    async def lose(request, send):
        await (await send(request)).aclose()
        raise httpx.ReadError("lost")

    async def body(_db, counter):
        await asyncio.gather(*(counter.increment() for _ in range(10)))
        assert await counter.get(fresh=True) == 10

    run(urls[0], Proxy(lose), body)


def test_a_cancelled_call_leaves_the_others_alone(urls):
    async def body(_db, counter):
        tasks = [asyncio.ensure_future(counter.increment()) for _ in range(3)]

        async def cancel_first(request, send):
            tasks[0].cancel()
            return await send(request)

        proxy.intercept = cancel_first
        assert await asyncio.gather(*tasks[1:]) == [2, 3]
        assert tasks[0].cancelled()

    proxy = Proxy()
    run(urls[0], proxy, body)


def test_a_group_that_gets_no_response_ends_at_the_deadline(urls):
    async def body(_db, counter):
        results = await asyncio.gather(counter.get(), counter.get(), return_exceptions=True)
        has_ended.set()
        assert [type(result) for result in results] == [Unavailable] * 2

    async def hang(_request, _send):
        await has_ended.wait()
        raise httpx.ReadTimeout("silent")

    has_ended = asyncio.Event()
    run(urls[0], Proxy(hang), body, deadline=0.2)


def test_gather_makes_the_calls_of_a_blocking_client_together(urls):
    key, paths = uuid.uuid4().hex, []
    hooks = {"request": [lambda request: paths.append(request.url.path)]}
    with httpx.Client(event_hooks=hooks) as http, Client(urls[0], http=http, **TIMEOUTS) as db:
        assert db.gather(op.gcounter(key).increment() for _ in range(200)) == list(range(1, 201))
        assert db.gather([db.gcounter(key), db.gset(key)]) == [200, []]
        assert set(paths) == {"/v1/group/writes", "/v1/group/reads"} and len(paths) <= 4
        calls = [op.gcounter(key).increment(-1), op.bcounter(key).increment(2), op.gcounter(key).increment()]
        rejected, *values = db.gather(calls, return_exceptions=True)
        assert isinstance(rejected, Refused) and values == [2, 201]
        with pytest.raises(Refused):
            db.gather(calls)
        assert db.gcounter(key).get() == 202
        with pytest.raises(TypeError, match="expected handles"):
            db.gather(["key"])


def test_gather_works_in_the_async_client(urls):
    async def body(db, counter):
        assert await db.gather([op.gcounter(counter.key).increment()] * 3) == [1, 2, 3]

    proxy = Proxy()
    run(urls[0], proxy, body)
    assert proxy.paths == ["/v1/group/writes"]
