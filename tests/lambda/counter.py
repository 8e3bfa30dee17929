"""A Lambda handler that uses one counter through the Python client. See tests/src/counter.rs."""

import os
import time
from typing import Any

from dayfly import Client, DayflyError

url = os.environ.get("REPLICA_URL") or os.environ["DAYFLY_URL"]
db = Client(url)


def handler(event: dict[str, Any], _context: object) -> object:
    """Runs the event's operation, and then works for `work_ms`."""
    client = Client(url, deadline=event["timeout_ms"] / 1000) if "timeout_ms" in event else db
    counter = client.gcounter("n")
    value = None
    try:
        if event["op"] == "read":
            value = counter.get()
        elif event["op"] == "write":
            value = counter.increment(1)
        elif event["op"] == "until":
            value = counter.until(event["goal"], timeout=30)
    except DayflyError as error:
        return {"error": str(error)}
    time.sleep(event.get("work_ms", 0) / 1000)
    return {"value": value}
