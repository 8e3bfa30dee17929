"""Runs the jobs of one Python interface for `cargo xtask bench features`.

Usage: worker.py INTERFACE URL SCRIPTS. `hosts/node/bench/features/worker.js` describes the protocol.
Each job returns the call to time, whose result is awaited with asyncio.
"""

import asyncio
import json
import random
import sys
import time

import redis
import redis.asyncio
from django.conf import settings
from django.core.cache.backends.redis import RedisCache

import dayfly
from dayfly import op

HOUR = 3600
WRITTEN = {"name": "written", "count": 200}


def record(size):
    return {
        "items": [{"id": at, "name": f"item {at * 7919 % 10_007}", "price": at % 97} for at in range(size // 42)],
    }


def any_key(data):
    return f"{data['name']}/{random.randrange(data['count'])}"


def any_item(data):
    return f"m{random.randrange(data['count'])}"


def then(result, convert):
    """Applies a function to the result of a blocking or an asyncio call."""

    async def later():
        return convert(await result)

    return later() if asyncio.iscoroutine(result) else convert(result)


def present(value):
    assert value
    return value


def dayfly_calls(db, job):
    data, value = job.get("data"), record(job.get("bytes", 0))
    limiter = db.limiter("hits", limit=10**9, window=HOUR)
    return {
        "get": lambda: then(db.lwwregister(any_key(data)).get(), present),
        "getMany": lambda: db.read(db.lwwregister(any_key(data)) for _ in range(job["count"])),
        "set": lambda: db.lwwregister(any_key(WRITTEN)).set(value, minimal=True),
        "batch": lambda: db.batch(op.lwwregister(f"batch/{at}").set(value) for at in range(job["count"])),
        "increment": lambda: db.gcounter(f"counts/{any_key(WRITTEN)}").increment(),
        "take": lambda: db.bcounter(data["name"]).decrement(),
        "hit": lambda: limiter.hit(any_key(WRITTEN)),
        "add": lambda: db.orset(data["name"]).add([f"n{random.random()}"]),
        "size": lambda: then(db.orset(data["name"]).size(), present),
        "update": lambda: db.map(data["name"]).update([op.pncounter(any_item(data)).increment()]),
        "rank": lambda: then(db.map(data["name"]).rank(any_item(data)), present),
        "expire": lambda: then(db.map(data["name"]).expire(expires_in=HOUR), present),
    }


def redis_calls(db, job):
    data, value = job.get("data"), record(job.get("bytes", 0))
    scripts = {name: db.register_script(lua) for name, lua in json.loads(sys.argv[3]).items()}
    return {
        "get": lambda: then(db.get(any_key(data)), json.loads),
        "getMany": lambda: then(
            db.mget([any_key(data) for _ in range(job["count"])]), lambda texts: list(map(json.loads, texts))
        ),
        "set": lambda: db.set(any_key(WRITTEN), json.dumps(value)),
        "batch": lambda: db.mset({f"batch/{at}": json.dumps(value) for at in range(job["count"])}),
        "increment": lambda: db.incr(f"counts/{any_key(WRITTEN)}"),
        "take": lambda: scripts["take"]([data["name"]]),
        "hit": lambda: scripts["hit"]([f"hits/{any_key(WRITTEN)}"]),
        "add": lambda: db.sadd(data["name"], f"n{random.random()}"),
        "size": lambda: then(db.scard(data["name"]), present),
        "update": lambda: db.zincrby(data["name"], 1, any_item(data)),
        "rank": lambda: db.zrevrank(data["name"], any_item(data)),
        "expire": lambda: then(db.expire(data["name"], HOUR), present),
    }


def cache_call(cache, job):
    value, keys = record(job["bytes"]), {"name": f"c{job['bytes']}", "count": 50}
    if job["kind"] == "cacheSet":
        return lambda: cache.set(any_key(keys), value, HOUR)
    for at in range(keys["count"]):
        cache.set(f"{keys['name']}/{at}", value, HOUR)
    return lambda: present(cache.get(any_key(keys)))


def connect(name, url):
    """Returns the client, its calls, and its Django cache if it is blocking."""
    settings.configure()
    from dayfly.django_cache import DayflyCache

    return {
        "Python": lambda: (dayfly.Client(url), dayfly_calls, DayflyCache(url, {})),
        "asyncio": lambda: (dayfly.AsyncClient(url), dayfly_calls, None),
        "redis-py": lambda: (redis.Redis.from_url(url), redis_calls, RedisCache(url, {})),
        "redis.asyncio": lambda: (redis.asyncio.Redis.from_url(url), redis_calls, None),
    }[name]()


async def repeat(call, callers, seconds):
    end = time.monotonic() + seconds

    async def loop():
        calls = 0
        while calls == 0 or time.monotonic() < end:
            if asyncio.iscoroutine(result := call()):
                await result
            calls += 1
        return calls

    return sum(await asyncio.gather(*(loop() for _ in range(callers))))


async def main():
    db, calls, cache = connect(*sys.argv[1:3])
    call, callers = None, 1
    for request in map(json.loads, sys.stdin):
        if job := request.get("prepare"):
            is_cached = cache and job["kind"].startswith("cache")
            call = cache_call(cache, job) if is_cached else calls(db, job).get(job["kind"])
            callers = 1 if cache else job["callers"]
        response = call is not None if job else await repeat(call, callers, request["ms"] / 1000)
        print(json.dumps(response), flush=True)


if __name__ == "__main__":
    asyncio.run(main())
