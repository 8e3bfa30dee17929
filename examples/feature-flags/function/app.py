"""A Lambda function, behind a function URL, that keeps its feature flags in the Dayfly layer."""

import json
import os
import re
from typing import Any

from dayfly import Client, DayflyError

# The layer's replica runs in this execution environment.
db = Client(os.environ.get("DAYFLY_URL", "http://127.0.0.1:2780"))


def handler(event: dict[str, Any], context: object) -> dict[str, Any]:
    try:
        status, body = route(event["requestContext"]["http"]["method"], event["rawPath"])
    except DayflyError as error:
        status, body = 503, {"error": str(error)}
    return {"statusCode": status, "headers": {"content-type": "application/json"}, "body": json.dumps(body) + "\n"}


def route(method: str, path: str) -> tuple[int, object]:
    match = re.fullmatch(r"/flags/([\w-]{1,100})", path, re.ASCII)
    if not match:
        return 404, {"error": "use /flags/NAME"}
    flag = db.lwwregister(f"flags/{match[1]}")
    if method == "GET":
        return 200, flag.get() or False
    if method == "PUT":
        return 200, flag.set(True)
    if method == "DELETE":
        return 200, flag.set(False)
    return 405, {"error": "use GET, PUT or DELETE"}
