"""The adapters while no replica responds."""

import asyncio

import httpx
import pytest
from nodes import TEST_TIMEOUT, serve, wait_for

from dayfly import AsyncClient, Client, Unavailable


class Replica:
    """A transport that refuses connections until the clock shows `up_at`."""

    def __init__(self, clock, up_at: float = float("inf")) -> None:
        self.clock, self.up_at, self.paths = clock, up_at, list[str]()
        self.transport = httpx.MockTransport(self.respond)

    def respond(self, request: httpx.Request) -> httpx.Response:
        self.paths.append(request.url.path)
        if self.clock.now < self.up_at:
            raise httpx.ConnectError("refused")
        return httpx.Response(200, json={"value": 0}, headers={"dayfly-replica": "a"})


def test_a_known_outage_sends_only_probes_and_ends_with_one(clock) -> None:
    replica = Replica(clock)
    db = Client(["http://a.invalid", "http://b.invalid"], http=httpx.Client(transport=replica.transport))
    limiter = db.limiter("api", limit=1, window=1)
    with pytest.raises(Unavailable, match="in time"):
        limiter.peek("anna")
    replica.paths.clear()
    with pytest.raises(Unavailable, match="nothing was sent"):
        limiter.peek("anna")
    wait_for(lambda: replica.paths == ["/healthz"] * 2)
    replica.up_at = 0

    def has_recovered() -> bool:
        clock.sleep(0.05)
        try:
            return limiter.peek("anna").allowed
        except Unavailable:
            return False

    wait_for(has_recovered)


def test_the_async_client_detects_an_outage_too(clock) -> None:
    async def peek_twice() -> None:
        db = AsyncClient("http://a.invalid", http=httpx.AsyncClient(transport=Replica(clock).transport))
        for message in ("in time", "nothing was sent"):
            with pytest.raises(Unavailable, match=message):
                await db.limiter("api", limit=1, window=1).peek("anna")
        await db.aclose()

    asyncio.run(peek_twice())


def test_a_restart_of_a_second_causes_no_error(clock) -> None:
    db = Client("http://a.invalid", http=httpx.Client(transport=Replica(clock, up_at=1).transport))
    assert db.limiter("api", limit=1, window=1).peek("anna").allowed


def test_the_limiter_proceeds_without_hits_that_a_crash_has_lost() -> None:
    with serve("up", "--replicas", "1") as server:
        db = Client(server.url, deadline=TEST_TIMEOUT)
        assert db.limiter("api", limit=9, window=600).hit("anna")
    with serve("up", "--replicas", "1", listen=server.url.removeprefix("http://")), db:
        assert [db.limiter("api", limit=9, window=600).hit("anna").remaining for _ in range(2)] == [8, 7]
