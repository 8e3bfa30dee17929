"""The default client sends what httpx would, and handles servers and proxies that misbehave."""

import asyncio
import gzip
import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from inspect import isawaitable
from io import BufferedReader
from pathlib import Path
from typing import Any

import httpx
import pytest
import trustme

from dayfly import AsyncClient, Client, OutcomeUnknown, Refused, Unavailable
from dayfly._outbound import is_direct, tls_context

BODY = b'{"value": 7}'
ERROR = b'{"error": {"code": "too_large", "message": "the body is too large"}}'


def response(body: bytes = BODY, *lines: str, status: int = 200) -> bytes:
    head = [f"HTTP/1.1 {status} X", "Dayfly-Replica: a", f"Content-Length: {len(body)}", *lines, "", ""]
    return "\r\n".join(head).encode() + body


class Server:
    """Sends the same bytes for each request, and records the requests."""

    def __init__(self, sent: bytes, closes: bool, reads_body: bool, context: ssl.SSLContext | None) -> None:
        self.requests: list[tuple[str, dict[str, str], bytes]] = []
        self.connections = 0
        self.has_closed = threading.Event()
        self._sent, self._closes, self._reads_body, self._context = sent, closes, reads_body, context
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http{'s' if context else ''}://127.0.0.1:{self._listener.getsockname()[1]}"
        self._acceptor = threading.Thread(target=self._accept)
        self._acceptor.start()

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._acceptor.join()
        self._listener.close()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                connection, _ = self._listener.accept()
                self.connections += 1
                threading.Thread(target=self._serve, args=[connection], daemon=True).start()

    def _serve(self, plain: socket.socket) -> None:
        with suppress(OSError), ExitStack() as stack:
            connection = stack.enter_context(plain)
            if self._context:
                connection = stack.enter_context(self._context.wrap_socket(plain, server_side=True))
            reader = stack.enter_context(connection.makefile("rb"))
            while self._read_request(reader):
                connection.sendall(self._sent)
                if self._closes:
                    break
        self.has_closed.set()

    def _read_request(self, reader: BufferedReader) -> bool:
        line, headers = reader.readline().decode(), {}
        while (header := reader.readline().decode().strip()) != "":
            name, _, value = header.partition(": ")
            headers[name.lower()] = value
        if line:
            body = reader.read(int(headers.get("content-length", 0))) if self._reads_body else b""
            self.requests.append((line.strip(), headers, body))
        return bool(line)


Serve = Callable[..., Server]


@pytest.fixture
def serve(monkeypatch: pytest.MonkeyPatch) -> Iterator[Serve]:
    for name in ("http_proxy", "https_proxy", "all_proxy", "no_proxy"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.upper(), raising=False)
    with ExitStack() as stack:

        def start(
            sent: bytes = response(), closes: bool = False, reads_body: bool = True, tls: ssl.SSLContext | None = None
        ) -> Server:
            server = Server(sent, closes, reads_body, tls)
            stack.callback(server.close)
            return server

        yield start


class Awaited:
    """Runs the calls of an `AsyncClient` or of its handles, so that one test covers both clients."""

    def __init__(self, target, loop):
        self._target, self._loop = target, loop

    def __getattr__(self, name):
        def call(*args):
            result = getattr(self._target, name)(*args)
            return self._loop.run_until_complete(result) if isawaitable(result) else Awaited(result, self._loop)

        return call


@contextmanager
def awaited_client(url, **settings):
    with closing(asyncio.new_event_loop()) as loop:
        db = Awaited(AsyncClient(url, **settings), loop)
        try:
            yield db
        finally:
            db.aclose()
            loop.run_until_complete(loop.shutdown_asyncgens())


@pytest.fixture(params=[Client, awaited_client], ids=["blocking", "asyncio"])
def connect(request):
    return request.param


def test_requests_equal_those_of_httpx(serve: Serve, connect: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    kind = httpx.Client if connect is Client else httpx.AsyncClient

    def calls(http: Any) -> None:
        with connect(server.url + "/ä b/", http=http, token="t", headers={"X-Own": "1"}, idempotency=False) as db:
            for key in ["k", "a/b c+é", "..", "u:1@x"]:
                db.gcounter(key).get()
                db.lwwregister(key).set("é")
                db.lwwregister(key).until("a b&c+é/")
                db.gcounter(key).delete()
            db.save()

    server = serve(response(b'{"value": 7, "saved": []}'))
    calls(kind)
    expected, server.requests = server.requests, []
    monkeypatch.delattr(kind, "send")
    calls(None)
    for _, headers, _ in expected:
        del headers["connection"]
        headers |= {"user-agent": "dayfly-python", "accept-encoding": "gzip"}
    assert server.requests == expected
    assert (len(expected), server.connections) == (17, 2)


def test_a_connection_that_the_server_closed_is_not_reused(serve: Serve, connect: Any) -> None:
    server = serve(closes=True)
    with connect(server.url, idempotency=False) as db:
        assert db.gcounter("k").increment() == 7
        server.has_closed.wait()
        assert db.gcounter("k").increment() == 7
    assert (len(server.requests), server.connections) == (2, 2)


@pytest.mark.parametrize(
    "sent",
    [
        response(gzip.compress(BODY), "Content-Encoding: gzip"),
        b"HTTP/1.1 200 X\r\ndayfly-replica: a\r\ntransfer-encoding: chunked\r\n\r\n"
        b'2\r\n{"\r\na\r\nvalue": 7}\r\n0\r\n\r\n',
        response(BODY + b" " * 200_000),
    ],
    ids=["gzip", "chunked", "large"],
)
def test_each_framing_is_decoded_and_keeps_its_connection(serve: Serve, connect: Any, sent: bytes) -> None:
    server = serve(sent)
    with connect(server.url) as db:
        assert [db.gcounter("k").get(), db.gcounter("k").get()] == [7, 7]
    assert server.connections == 1


@pytest.mark.parametrize(
    "sent", [b"", b"nonsense\r\n\r\n", response(BODY + b" ")[:-1]], ids=["none", "garbled", "short"]
)
def test_a_broken_response_leaves_a_write_in_doubt(serve: Serve, connect: Any, sent: bytes) -> None:
    server = serve(sent, closes=True)
    with connect(server.url, idempotency=False) as db, pytest.raises(OutcomeUnknown):
        db.gcounter("k").increment()
    assert len(server.requests) == 1


def test_a_rejection_before_the_end_of_the_request_is_reported(serve: Serve, connect: Any) -> None:
    server = serve(response(ERROR, status=413), closes=True, reads_body=False)
    with connect(server.url, idempotency=False) as db, pytest.raises(Refused, match="too_large"):
        db.lwwregister("k").set("x" * 20_000_000)


def test_cookies_of_a_load_balancer_are_returned(serve: Serve, connect: Any) -> None:
    server = serve(response(BODY, "Set-Cookie: a=1; Path=/", "Set-Cookie: b=2; Path=/"))
    with connect(server.url) as db:
        assert [db.gcounter("k").get(), db.gcounter("k").get()] == [7, 7]
    assert [headers.get("cookie") for _, headers, _ in server.requests] == [None, "a=1; b=2"]


def test_proxy_variables_apply(serve: Serve, connect: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    proxy = serve()
    monkeypatch.setenv("HTTP_PROXY", proxy.url)
    with connect("http://db.invalid") as db:
        assert db.gcounter("k").get() == 7
    assert proxy.requests[0][0] == "GET http://db.invalid/v1/data/gcounter/k HTTP/1.1"


@pytest.mark.parametrize("variable", ["HTTP_PROXY", "ALL_PROXY"])
def test_loopback_bypasses_the_proxy(serve: Serve, monkeypatch: pytest.MonkeyPatch, variable: str) -> None:
    proxy, server = serve(), serve()
    monkeypatch.setenv(variable, proxy.url)

    async def read(urls: list[str]) -> None:
        async with AsyncClient(urls) as db:
            await db.gcounter("k").get()

    for urls in ([server.url], [server.url, "http://db.invalid"]):
        asyncio.run(read(urls))
        for factory in (None, httpx.Client):
            with Client(urls, http=factory) as db:
                db.gcounter("k").get()
    assert (len(proxy.requests), len(server.requests)) == (0, 6)


def test_which_hosts_bypass_the_proxy(serve: Serve, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HTTP_PROXY", serve().url)
    monkeypatch.setenv("NO_PROXY", "own.invalid, 192.0.2.0/25")
    direct = ["LOCALHOST", "a.localhost.", "127.9.9.9", "[::1]", "db.own.invalid", "192.0.2.1"]
    others = ["notlocalhost", "localhost.invalid", "127.0.0.1.invalid", "192.0.2.200"]
    assert [host for host in direct + others if is_direct(httpx.URL(f"http://{host}:81"))] == direct


def test_a_certificate_file_adds_to_the_public_roots(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.delenv("SSL_CERT_FILE", raising=False)
    public = len(tls_context().get_ca_certs())
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    with pytest.raises(ValueError, match="SSL_CERT_FILE"):
        tls_context()
    trustme.CA().cert_pem.write_to_path(tmp_path / "ca.pem")
    assert len(tls_context().get_ca_certs()) == public + 1


def test_certificates_are_checked(serve: Serve, connect: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    authority, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    server = serve(tls=context)
    with connect(server.url, deadline=2) as db, pytest.raises(Unavailable, match="CERTIFICATE_VERIFY_FAILED"):
        db.gcounter("k").increment()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    with connect(server.url) as db:
        assert [db.gcounter("k").get(), db.gcounter("k").get()] == [7, 7]
