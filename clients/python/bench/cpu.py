"""Compares the client's CPU time per read with that of http.client, httpx and redis-py.

Needs redis-py, and `redis-server` on the PATH. `DAYFLY` is the path of the `dayfly` binary.
"""

import http.client
import json
import os
import socket
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import IO

import httpx
import redis

import dayfly

ROUNDS = 15
READS = 200
PATH = "/v1/data/lwwregister/k"


@contextmanager
def run(*command: str) -> Iterator[IO[bytes]]:
    """Runs a server, and yields its standard output."""
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout
            yield process.stdout
        finally:
            process.terminate()


def microseconds(read: Callable[[], object]) -> float:
    began = time.process_time()
    for _ in range(READS):
        read()
    return (time.process_time() - began) / READS * 1e6


def compare(url: str, redis_port: int) -> None:
    db, peer = dayfly.Client(url, deadline=90), redis.Redis("127.0.0.1", redis_port)
    db.lwwregister("k").set("v")
    peer.set("k", "v")
    connection, pool = http.client.HTTPConnection(url.removeprefix("http://")), httpx.Client()

    def read_bare() -> object:
        connection.request("GET", PATH)
        return json.load(connection.getresponse())

    cases: dict[str, Callable[[], object]] = {
        "redis-py": lambda: peer.get("k"),
        "http.client": read_bare,
        "httpx": lambda: pool.get(url + PATH).json(),
        "dayfly.Client": db.lwwregister("k").get,
    }
    # The cases alternate, so that other load on the machine affects them alike.
    rounds = [{name: microseconds(read) for name, read in cases.items()} for _ in range(ROUNDS)]
    costs = {name: statistics.median(times[name] for times in rounds) for name in cases}
    print("| read | CPU time | relative to http.client | relative to redis-py |\n|---|---|---|---|")
    for name, cost in costs.items():
        print(f"| {name} | {cost:.0f} µs | {cost / costs['http.client']:.2f} | {cost / costs['redis-py']:.2f} |")


def main() -> None:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    with (
        run("redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", "") as redis_log,
        run(
            os.environ.get("DAYFLY", "dayfly"),
            "up",
            "--data",
            ":memory:",
            "--replicas",
            "1",
            "--json",
            "--listen",
            "127.0.0.1:0",
        ) as log,
    ):
        if not any(b"Ready to accept" in line for line in redis_log):
            raise SystemExit("redis-server did not start")
        compare(json.loads(log.readline())["listening"], port)


if __name__ == "__main__":
    main()
