"""The recipe for a function URL with AWS_IAM, against a gateway that checks signatures as AWS documents them."""

import hashlib
import hmac
import re
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, quote

import httpx
from guides import examples
from nodes import TEST_TIMEOUT, serve

SECRET = "made-up-secret"


def expected_signature(request, body, scope, names):
    path, _, query = request.path.partition("?")
    pairs = sorted((quote(name, safe=""), quote(value, safe="")) for name, value in parse_qsl(query, True))
    headers = "".join(f"{name}:{request.headers[name]}\n" for name in names.split(";"))
    parts = [request.command, quote(path), "&".join(map("=".join, pairs)), headers, names]
    canonical = "\n".join([*parts, hashlib.sha256(body).hexdigest()])
    text = ["AWS4-HMAC-SHA256", request.headers["x-amz-date"], scope, hashlib.sha256(canonical.encode()).hexdigest()]
    key = f"AWS4{SECRET}".encode()
    for part in [*scope.split("/"), "\n".join(text)]:
        key = hmac.digest(key, part.encode(), "sha256")
    return key.hex()


@contextmanager
def gateway(upstream):
    class Handler(BaseHTTPRequestHandler):
        def forward(self):
            body = self.rfile.read(int(self.headers.get("content-length", 0)))
            pattern = r"/(\d+/eu-west-1/lambda/aws4_request), SignedHeaders=(.*), Signature=(.*)"
            scope, names, signature = re.search(pattern, self.headers["authorization"]).groups()
            if signature != expected_signature(self, body, scope, names):
                return self.send_error(403)
            headers = {name: value for name, value in self.headers.items() if name.lower() != "host"}
            response = httpx.request(self.command, upstream + self.path, headers=headers, content=body)
            self.send_response(response.status_code)
            for name in ("content-type", "dayfly-context", "dayfly-replica"):
                if name in response.headers:
                    self.send_header(name, response.headers[name])
            self.end_headers()
            return self.wfile.write(response.content)

        do_GET = do_POST = do_DELETE = forward

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def test_the_recipe_signs_every_kind_of_request(monkeypatch):
    with serve("up", "--replicas", "1") as node, gateway(node.url) as url:
        aws = {"ACCESS_KEY_ID": "MADEUP", "SECRET_ACCESS_KEY": SECRET, "SESSION_TOKEN": "t", "REGION": "eu-west-1"}
        for name, value in (aws | {"EC2_METADATA_DISABLED": "true"}).items():
            monkeypatch.setenv(f"AWS_{name}", value)
        monkeypatch.setenv("DAYFLY_URL", url)
        names = {}
        exec(examples("lambda-iam.md").replace(", http=", f", deadline={TEST_TIMEOUT}, http="), names)
        for key in ("visits", "a/b c+é&=%(*)", "a:b@c"):
            counter = names["db"].gcounter(key)
            assert (counter.increment(2), counter.get()) == (2, 2)
            counter.delete()
