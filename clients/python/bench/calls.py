"""Compares the client's increments a second with those of redis-py.

Needs what `cpu.py` needs, and a RabbitMQ at `DAYFLY_BROKER`.
"""

import asyncio
import json
import os
import random
import socket
import statistics
import tempfile
import time
import uuid
from collections.abc import Awaitable, Callable
from functools import partial

import redis
import redis.asyncio
from cpu import run

import dayfly

ROUNDS = 5
CALLS = 64


def key() -> str:
    return f"k{random.randrange(10_000)}"


def rate(call: Callable[[], object], calls_each: int = 1) -> float:
    began, count = time.monotonic(), 0
    while time.monotonic() < began + 1:
        call()
        count += calls_each
    return count / (time.monotonic() - began)


async def rate_of_tasks(call: Callable[[], Awaitable[object]]) -> float:
    async def loop() -> int:
        count = 0
        while time.monotonic() < began + 1:
            await call()
            count += 1
        return count

    await asyncio.gather(*(call() for _ in range(CALLS)))
    began = time.monotonic()
    return sum(await asyncio.gather(*(loop() for _ in range(CALLS)))) / (time.monotonic() - began)


def measure_redis(port: int) -> list[float]:
    def pipeline() -> object:
        commands = peer.pipeline(transaction=False)
        for _ in range(CALLS):
            commands.incr(key())
        return commands.execute()

    async def tasks() -> float:
        async with redis.asyncio.Redis(host="127.0.0.1", port=port) as client:
            return await rate_of_tasks(lambda: client.incr(key()))

    with redis.Redis("127.0.0.1", port) as peer:
        return [rate(lambda: peer.incr(key())), rate(pipeline, CALLS), asyncio.run(tasks())]


def measure_dayfly(url: str) -> list[float]:
    def gather() -> object:
        return db.gather(dayfly.op.gcounter(key()).increment() for _ in range(CALLS))

    async def tasks() -> float:
        async with dayfly.AsyncClient(url) as client:
            return await rate_of_tasks(lambda: client.gcounter(key()).increment())

    with dayfly.Client(url) as db:
        return [rate(lambda: db.gcounter(key()).increment()), rate(gather, CALLS), asyncio.run(tasks())]


def compare(url: str, redis_port: int) -> None:
    cases = {"redis-py": partial(measure_redis, redis_port), "Dayfly": partial(measure_dayfly, url)}
    # The cases alternate, so that other load on the machine affects them alike.
    rounds = [{name: measure() for name, measure in cases.items()} for _ in range(ROUNDS)]
    print(f"| increments a second | 1 caller | {CALLS} in a pipeline or `gather` | {CALLS} tasks |\n|---|---|---|---|")
    for name in cases:
        medians = (statistics.median(rates) for rates in zip(*(it[name] for it in rounds), strict=True))
        print(f"| {name} | {' | '.join(f'{it:,.0f}' for it in medians)} |")


def main() -> None:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    redis_server = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", "", "--appendonly", "yes"]
    node = ["node", "--cluster", f"bench-{uuid.uuid4().hex[:8]}", "--json", "--listen", "127.0.0.1:0"]
    with (
        tempfile.TemporaryDirectory() as directory,
        run(*redis_server, "--dir", directory) as redis_log,
        run(os.environ.get("DAYFLY", "dayfly"), *node) as log,
    ):
        if not any(b"Ready to accept" in line for line in redis_log):
            raise SystemExit("redis-server did not start")
        compare(json.loads(log.readline())["listening"], port)


if __name__ == "__main__":
    main()
