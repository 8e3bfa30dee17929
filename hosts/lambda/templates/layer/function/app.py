"""Counts visits in the Dayfly replica that the layer runs beside this function."""

import json
import os
from typing import Any
from urllib.parse import quote
from urllib.request import Request, urlopen

URL = os.environ.get("DAYFLY_URL", "http://127.0.0.1:2780")


def handler(event: dict[str, Any], _context: object) -> dict[str, int]:
    """Counts a visit of the event's `page`, and returns the page's total."""
    key = quote(f"visits/{event.get('page', 'home')}", safe="")
    headers = {"content-type": "application/json"}
    request = Request(f"{URL}/v1/data/gcounter/{key}", b'{"increment":1}', headers)
    with urlopen(request) as response:
        return {"visits": json.load(response)["value"]}
