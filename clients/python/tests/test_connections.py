"""Connections are bounded and renewed."""

import asyncio
import socket
import struct
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx
import pytest
from nodes import TEST_TIMEOUT, wait_for

from dayfly import AsyncClient, Client, Unavailable

TIMEOUTS = {"timeout": TEST_TIMEOUT, "deadline": TEST_TIMEOUT}
REQUESTS_MAX = 64


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    is_forgotten = False
    wbufsize = -1

    def handle(self):
        self.server.handlers.append(self)
        with suppress(OSError):
            super().handle()
        self.server.closed.append(self)

    def do_GET(self):
        self.rfile.read(int(self.headers.get("content-length", 0)))
        if self.is_forgotten:
            return self._reset()
        self.server.requests.append(self.headers)
        if "held" in self.path:
            self.server.gate.wait()
        if self.server.is_broken:
            return self._reset()
        self.send_response(200)
        for name, value in {"dayfly-replica": "a", "content-length": "12", **self.server.headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(b'{"value": 7}')

    do_POST = do_DELETE = do_GET

    def _reset(self):
        self.server.resets.append(self)
        self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.close_connection = True

    def log_message(self, *_):
        pass


class Server(ThreadingHTTPServer):
    """Holds the requests for keys named "held…" until `gate` is set."""

    request_queue_size = 1024
    is_broken = False

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.handlers, self.closed, self.requests, self.resets, self.headers = [], [], [], [], {}
        self.gate, self.url = threading.Event(), f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, args=[0.01]).start()

    def await_requests(self, count):
        wait_for(lambda: len(self.requests) >= count)

    def close(self):
        self.gate.set()
        self.shutdown()
        self.server_close()


class Threads:
    def __init__(self, urls, **settings):
        self.db, self._pool = Client(urls, **TIMEOUTS | settings), ThreadPoolExecutor(300)

    def start(self, method, *arguments):
        return self._pool.submit(method, *arguments)

    def close(self):
        self._pool.shutdown()
        self.db.close()


class Tasks:
    def __init__(self, urls, **settings):
        self.db, self._loop = AsyncClient(urls, grouping=False, **TIMEOUTS | settings), asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)
        self._thread.start()
        self._calls = []

    def start(self, method, *arguments):
        self._calls.append(asyncio.run_coroutine_threadsafe(method(*arguments), self._loop))
        return self._calls[-1]

    def close(self):
        wait(self._calls)
        self.start(self.db.aclose).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


CALLERS = {"direct": Threads, "httpx": lambda urls, **it: Threads(urls, http=httpx.Client, **it), "asyncio": Tasks}


@pytest.fixture
def server():
    with closing(Server()) as server:
        yield server


@pytest.fixture(params=CALLERS)
def connect(request, server):
    callers = []

    def connect(urls=server.url, **settings):
        callers.append(CALLERS[request.param](urls, **settings))
        return callers[-1]

    yield connect
    server.gate.set()
    callers[0].close()


def start_held_writes(caller, count):
    return [caller.start(caller.db.ivar(f"held{number}").set, "x" * 10_000) for number in range(count)]


def test_a_burst_opens_a_bounded_number_of_connections_and_lets_reads_and_hits_pass(server, connect):
    caller = connect()
    writes = start_held_writes(caller, 200)
    server.await_requests(REQUESTS_MAX)
    assert caller.start(caller.db.gcounter("k").get).result() == 7
    assert caller.start(caller.db.limiter("l", limit=9, window=60).reset, "k").result() is None
    assert len(server.handlers) <= len(server.requests) == REQUESTS_MAX + 2
    server.gate.set()
    assert [write.result() for write in writes] == [7] * 200


def test_waiting_calls_do_not_starve_others(server, connect):
    caller = connect()
    waits = [caller.start(caller.db.gcounter("held").until, 7) for _ in range(REQUESTS_MAX + 6)]
    server.await_requests(len(waits))
    assert caller.start(caller.db.gcounter("k").get).result() == 7


def test_a_write_that_never_gets_a_connection_is_not_in_doubt(server, connect):
    caller = connect()
    start_held_writes(caller, REQUESTS_MAX)
    server.await_requests(REQUESTS_MAX)
    caller.db._requester.cluster.deadline = 0.05
    with pytest.raises(Unavailable, match="all connections were in use"):
        caller.start(caller.db.gcounter("k").increment).result()


def test_queued_calls_follow_a_failover(server, connect):
    with closing(Server()) as other:
        other.gate.set()
        writes = start_held_writes(connect([server.url, other.url]), 250)
        server.await_requests(REQUESTS_MAX)
        # A call checks for a failover only if it has waited.
        time.sleep(0.2)
        server.is_broken = True
        server.gate.set()
        assert [write.result() for write in writes] == [7] * 250
    # A call that gets its connection just before the failover is still sent to the first URL.
    assert len(server.requests) <= 2 * REQUESTS_MAX


def test_a_retry_after_a_reset_takes_a_new_connection(server, connect):
    caller = connect()
    writes = start_held_writes(caller, 8)
    server.await_requests(8)
    server.gate.set()
    assert [write.result() for write in writes] == [7] * 8
    for handler in server.handlers:
        handler.is_forgotten = True
    assert caller.start(caller.db.gcounter("k").increment).result() == 7
    assert len(server.resets) == 1
    wait_for(lambda: len(server.closed) == 8)


@pytest.mark.parametrize("cookie", [None, "replica=a"])
def test_steady_traffic_looks_up_the_host_again_and_keeps_its_cookies(server, connect, monkeypatch, cookie):
    def resolve(host, port, *arguments, **options):
        lookups.append(host)
        return look_up("127.0.0.1", port, *arguments, **options)

    class Clock:
        now = 0

        def monotonic(self):
            return self.now

    look_up, clock, lookups = socket.getaddrinfo, Clock(), []
    monkeypatch.setattr("socket.getaddrinfo", resolve)
    monkeypatch.setattr("dayfly._connections.time", clock)
    monkeypatch.setenv("no_proxy", "db.invalid")
    server.headers = {"set-cookie": f"{cookie}; Path=/"} if cookie else {}
    caller = connect(f"http://db.invalid:{server.server_port}")
    held = caller.start(caller.db.gcounter("held").get)
    server.await_requests(1)
    for clock.now in range(60):
        assert caller.start(caller.db.gcounter("k").get).result() == 7
    opened = len(server.handlers)
    assert opened <= 3

    clock.now = 60
    lookups.clear()
    assert caller.start(caller.db.gcounter("k").get).result() == 7
    assert (len(lookups), server.requests[-1].get("cookie")) == (1, cookie)
    server.gate.set()
    assert held.result() == 7
    wait_for(lambda: len(server.closed) == opened)
