"""Tests the CLI against a mock Lambda function URL that requires TLS and SigV4 signatures."""

import http.client
import http.server
import json
import os
import re
import ssl
import subprocess
import threading
from urllib.parse import parse_qsl, urlsplit

import pytest
import trustme
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

PROGRAM = os.environ["DAYFLY"]
AWS = {"AWS_ACCESS_KEY_ID": "AKIDTEST", "AWS_SECRET_ACCESS_KEY": "made/up", "AWS_SESSION_TOKEN": "session+/="}
SIGNED = ["--aws-iam=eu-west-1", "--header", "x-api-key: open:sesame"]
KEY = "cart/ä b+c%"


class Gateway(http.server.BaseHTTPRequestHandler):
    def is_signed(self, body):
        authorization = re.search(r"SignedHeaders=(\S+), Signature=(\w+)", self.headers.get("authorization", ""))
        if not authorization:
            return False
        headers = {name: self.headers[name] for name in authorization[1].split(";")}
        target = urlsplit(self.path)
        query = parse_qsl(target.query, keep_blank_values=True)
        request = AWSRequest(self.command, f"https://{headers['host']}{target.path}", headers, body, query)
        request.context["timestamp"] = headers["x-amz-date"]
        signer = SigV4Auth(Credentials(*AWS.values()), "lambda", "eu-west-1")
        return authorization[2] == signer.signature(
            signer.string_to_sign(request, signer.canonical_request(request)), request
        )

    def forward(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        if not self.is_signed(body) or self.headers["x-api-key"] != "open:sesame":
            return self.send_error(403)
        cluster = http.client.HTTPConnection(self.server.cluster, timeout=60)
        cluster.request(self.command, self.path, body, dict(self.headers))
        response = cluster.getresponse()
        self.send_response(response.status)
        for name, value in response.getheaders():
            if name != "transfer-encoding":
                self.send_header(name, value)
        self.send_header("connection", "close")
        self.end_headers()
        while piece := response.read1():
            self.wfile.write(piece)

    do_GET = do_POST = do_PUT = do_DELETE = forward


def dayfly(*arguments, code=0, input=None, **variables):
    ran = subprocess.run([PROGRAM, *arguments], env=variables, input=input, capture_output=True, text=True, timeout=120)
    assert ran.returncode == code, ran
    return (ran.stderr if code else ran.stdout).strip()


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    """Yields a function that runs a command via the gateway, on a cluster that requires tokens."""
    authority, ca_file = trustme.CA(), tmp_path_factory.mktemp("tls") / "ca.pem"
    ca_file.write_bytes(b"\xef\xbb\xbf" + authority.cert_pem.bytes().replace(b"\n", b"\r\n"))
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("127.0.0.1").configure_cert(tls)
    keys = dayfly("token", "key", "hs256")
    token = dayfly("token", "make", "--may", "read,write,delete,watch,admin", DAYFLY_TOKEN_KEYS=keys)
    up = [PROGRAM, "up", "--json", "--replicas=1", "--listen=127.0.0.1:0", "--token-keys", keys, "--data=:memory:"]
    gateway = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Gateway)
    gateway.socket = tls.wrap_socket(gateway.socket, server_side=True)
    threading.Thread(target=gateway.serve_forever, daemon=True).start()
    url = f"https://127.0.0.1:{gateway.server_port}"

    def run(*arguments, trust=ca_file, **more):
        arguments = [word.replace("URL", url) for word in arguments] + (["--ca-file", trust] if trust else [])
        return dayfly(*arguments, **{**AWS, "DAYFLY_URL": url, "DAYFLY_TOKEN": token, **more})

    run.token = lambda *arguments: dayfly("token", "make", *arguments, DAYFLY_TOKEN_KEYS=keys)

    with subprocess.Popen(up, stdout=subprocess.PIPE) as cluster:
        try:
            gateway.cluster = urlsplit(json.loads(cluster.stdout.readline())["listening"]).netloc
            yield run
        finally:
            cluster.kill()
            gateway.shutdown()


def test_every_command_gets_through(run, tmp_path):
    lines = tmp_path / "lines.jsonl"
    lines.write_text(json.dumps({"type": "gcounter", "key": KEY, "increment": 4}))
    assert run("update", "gcounter", KEY, "increment", "3", *SIGNED) == "3"
    run("load", str(lines), *SIGNED)
    assert run("get", "gcounter", KEY, *SIGNED) == "7"
    assert run("watch", "gcounter", KEY, "--count", "1", *SIGNED) == "7"
    assert KEY in run("keys", "--prefix", KEY[:-1], *SIGNED)
    run("delete", "gcounter", KEY, *SIGNED)
    run("get", "gcounter", KEY, *SIGNED, code=4)
    assert "local-1" in run("members", *SIGNED)
    report = run("conformance", "--filter", "openapi_document_is_served", "--wake", "URL", "--json", *SIGNED)
    assert json.loads(report)["passed"] == 1


def test_types_of_lasp(run, tmp_path):
    table = tmp_path / "types.csv"
    # A bounded counter's decrement cannot share a batch with the increment that provides its rights.
    rows = ["bcounter,t,increment,5", "bcounter,t,decrement,2", "twopset,t,remove,a", "lexcounter,t,decrement,4"]
    table.write_text("\n".join(["type,key,operation,value", *rows]))
    run("load", str(table), *SIGNED)
    assert run("update", "bcounter", "t", "unlock", *SIGNED) == "3"
    assert "insufficient" in run("update", "bcounter", "t", "decrement", "4", *SIGNED, code=1)
    assert run("get", "lexcounter", "t", *SIGNED) == "-4"
    assert run("update", "twopset", "t", "add", "a", "b", "c", *SIGNED) == "b\nc"
    assert json.loads(run("update", "pair", "t", "snd", "gset", "add", "1", *SIGNED)) == {"snd": {"gset": [1]}}


def test_views(run):
    query = json.dumps({"from": {"prefix": "score/"}, "steps": [{"top": 2, "by": "/value"}, {"map": "/key"}]})
    run("view", "get", KEY, "--wait", "1", *SIGNED, code=4)
    assert run("view", "define", KEY, "-", *SIGNED, input=query) == ""
    for name, points in (("anna", "1"), ("ben", "3"), ("cleo", "2")):
        run("update", "gcounter", f"score/{name}", "increment", points, *SIGNED)
    viewer = {"DAYFLY_TOKEN": run.token("--may", "read,watch", "--type", "view")}
    assert run("view", "get", KEY, "--until", '["score/ben"]', *SIGNED, **viewer) == "score/ben\nscore/cleo"
    assert run("view", "watch", KEY, "--count", "1", *SIGNED, **viewer) == '["score/ben","score/cleo"]'
    assert "forbidden" in run("get", "gcounter", "score/ben", *SIGNED, **viewer, code=1)
    assert "forbidden" in run("view", "delete", KEY, *SIGNED, **viewer, code=1)
    assert re.fullmatch(rf"VIEW +BYTES +DEFINITION\n{re.escape(KEY)} +\d+ +{{.*}}", run("view", "list", *SIGNED))
    assert json.loads(run("view", "list", "--json", *SIGNED))["views"][0]["definition"] == json.loads(query)
    assert json.loads(run("view", "delete", KEY, "--json", *SIGNED)) == {"view": KEY, "deleted": True}
    run("view", "get", KEY, *SIGNED, code=4)


def test_triggers(run):
    when = {"type": "gcounter", "key": "shown", "until": 1}
    definition = json.dumps({"when": when, "write": [{"type": "ewflag", "key": "enough", "enable": True}]})
    run("trigger", "define", KEY, definition, *SIGNED)
    assert re.search(r"^state +waiting$", run("trigger", "get", KEY, *SIGNED), re.M)
    run("update", "gcounter", "shown", "increment", *SIGNED)
    assert run("get", "ewflag", "enough", "--until", "true", "--wait", "50", *SIGNED) == "true"
    assert json.loads(run("trigger", "get", KEY, "--json", *SIGNED))["state"] == "done"
    assert f"{KEY}  done" in run("trigger", "list", *SIGNED)
    run("trigger", "delete", KEY, *SIGNED)
    run("trigger", "get", KEY, *SIGNED, code=4)


def test_errors_name_the_missing_setting(run):
    write = ["update", "gcounter", "never", "increment", "1"]
    assert "--aws-iam" in run(*write, code=1)
    assert "403" in run(*write, *SIGNED, AWS_SECRET_ACCESS_KEY="another", code=1)
    assert "no_token" in run(*write, *SIGNED, DAYFLY_TOKEN="", code=1)
    assert "no AWS credentials" in run(*write, *SIGNED, AWS_ACCESS_KEY_ID="", code=2)
    assert "--aws-iam=REGION" in run(*write, "--aws-iam", code=2)
    assert "sesame" not in run(*write, "--header", "sesame", code=2)
    assert "no certificate" in run(*write, *SIGNED, trust=__file__, code=2)
    assert "--ca-file" in run(*write, *SIGNED, trust=None, code=3)
    run("get", "gcounter", "never", *SIGNED, code=4)
