import asyncio
import time
from datetime import datetime, timedelta, timezone

import pytest
from nodes import TEST_TIMEOUT

from dayfly import AsyncClient, Client, ItemTtl, op

SOON = int(time.time() + 3600) * 1000
LATER = SOON + 3_600_000


def test_expire_sets_keeps_and_removes_the_ttl_of_a_whole_key(db: Client) -> None:
    user = db.map("ttl/user")
    assert user.expire(expires_in=60) is False
    assert user.ttls() == []
    user.update([op.gcounter("visits").increment()])
    assert user.expire(expires_at=SOON, ttl_if_none=True) is True
    user.expire(expires_at=LATER, ttl_if_none=True)
    assert user.read().expires_at == SOON
    db.batch([op.map("ttl/user").expire(expires_at=LATER, ttl_if_none=False)])
    assert user.read().expires_at == LATER
    user.expire(expires_in=None)
    assert user.read().expires_at is None
    with pytest.raises(TypeError, match="needs expires_in"):
        user.expire()


def test_ttls_of_fields(db: Client) -> None:
    fields, a, b = db.map("ttl/fields"), op.gcounter("a"), op.gcounter("b")
    fields.update([a.increment(), b.increment()])
    fields.expire_items(["a"], expires_at=SOON)
    fields.update([a.increment(expires_at=LATER, ttl_if_none=True), b.expire(expires_at=LATER)])
    assert fields.ttls() == [ItemTtl(["a"], "gcounter", SOON), ItemTtl(["b"], "gcounter", LATER)]


def test_ttls_of_elements_with_asyncio(urls: list[str]) -> None:
    async def main() -> None:
        async with AsyncClient(urls, timeout=TEST_TIMEOUT, deadline=TEST_TIMEOUT) as db:
            online = db.orset("ttl/online")
            await online.add(["anna", "ben"])
            assert await online.expire_items(["anna", "absent"], expires_at=SOON)
            assert await online.ttls() == [ItemTtl([], "orset", SOON, "anna")]

    asyncio.run(main())


def test_ttls_of_a_set_that_takes_several_pages(db: Client) -> None:
    for index in range(100, 180):
        db.batch([op.orset("ttl/large").add([str(index).ljust(30_000, "x")], expires_at=SOON)])
    assert [int(ttl.element[:3]) for ttl in db.orset("ttl/large").ttls()] == list(range(100, 180))
    db.orset("ttl/large").delete()


def test_timedelta_and_datetime(db: Client) -> None:
    key, before = db.gcounter("timedelta"), time.time()
    db.batch([op.gcounter(key.key).increment(expires_in=timedelta(days=2))])
    assert before - 1 <= (key.read().expires_at or 0) / 1000 - 2 * 86_400 <= time.time() + 1
    key.expire(expires_at=datetime(2100, 1, 1, tzinfo=timezone.utc))
    assert key.read().expires_at == 4_102_444_800_000
    with pytest.raises(ValueError, match="time zone"):
        key.expire(expires_at=datetime(2100, 1, 1))
