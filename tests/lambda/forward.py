"""A Lambda handler that passes function URL events and wake events on to Dayfly's layer.

It keeps one connection open across freezes, and never retries a request.
"""

import base64
import contextlib
import http.client
import json
import os
import time
from typing import Any

Json = dict[str, Any]

# The simulator lacks SnapStart's restore API, which the runtime client would otherwise call.
os.environ.pop("AWS_LAMBDA_INITIALIZATION_TYPE", None)

connection = http.client.HTTPConnection(os.environ["DAYFLY_LISTEN"])


def first_event(stream: http.client.HTTPResponse) -> bytes:
    """Reads a stream up to its first event or comment, since Lambda buffers a whole response."""
    body = b""
    for line in stream:
        body += line
        if line == b"\n" and (b"\ndata:" in body or b"\n:" in body):
            break
    connection.close()
    return body


def send(method: str, target: str, body: bytes, headers: dict[str, str]) -> Json:
    """Sends a request to the layer, and returns the response in the format of a function URL."""
    own = ("host", "content-length", "transfer-encoding", "connection")
    passed = {name: value.encode() for name, value in headers.items() if name not in own}
    # The server rejects an oversized request without reading all of it.
    with contextlib.suppress(ConnectionError):
        connection.request(method, target, body, passed)
    response = connection.getresponse()
    is_stream = response.getheader("content-type", "").startswith("text/event-stream")
    content = first_event(response) if is_stream else response.read()
    if response.status in (413, 431):
        connection.close()
    return {
        "statusCode": response.status,
        "headers": {name: value for name, value in response.getheaders() if name not in own},
        "body": base64.b64encode(content).decode(),
        "isBase64Encoded": True,
    }


def forward(event: Json) -> Json:
    """Passes a function URL event on."""
    query = event["rawQueryString"]
    target = event["rawPath"] + (f"?{query}" if query else "")
    method = event["requestContext"]["http"]["method"]
    return send(method, target, base64.b64decode(event["body"]), event["headers"])


# This request is sent while the function initializes, before any invocation.
init_event = os.environ.get("INIT_EVENT")
init_response = forward(json.loads(init_event)) if init_event else None


def handler(event: Json, _context: object) -> object:
    """Handles an event. `sleep_ms` adds work after the request, and `fail` raises an error."""
    if "init_response" in event:
        return init_response
    if "wake" in event:
        woken = send("POST", "/v1/wake", json.dumps(event["wake"]).encode(), {})
        status = json.loads(base64.b64decode(woken["body"]))
        if "error" in status:
            raise RuntimeError(status)
        return status
    response = forward(event) if "rawPath" in event else None
    time.sleep(event.get("sleep_ms", 0) / 1000)
    if "fail" in event:
        raise RuntimeError(event["fail"])
    return response
