"""Reads a set or a map that is too large for one response, page by page."""

from typing import Any

from ._cluster import Request, Success
from ._effects import Plan
from ._errors import ignoring
from ._requester import Requester


def read_whole(requester: Requester, path: str, attempt: Plan[Success], fields: str | None = None) -> Plan[Success]:
    """Runs a read of one key, and reads it in pages instead if its value is too large."""
    with ignoring("answer_too_large"):
        return (yield from attempt)
    return (yield from read_pages(requester, path, fields))


def read_pages(requester: Requester, path: str, fields: str | None = None) -> Plan[Success]:
    """Returns a response with the whole value, and the headers of the first page."""
    first = yield from requester.send(Request("GET", path, {"fields": fields, "after": ""}))
    yield from read_rest(requester, path, first.body, fields)
    return first


def read_rest(requester: Requester, path: str, body: dict[str, Any], fields: str | None = None) -> Plan[None]:
    """Adds the following pages, if there are any, to the body of a response."""
    cursor = body.pop("next", None)
    while cursor:
        page = (yield from requester.send(Request("GET", path, {"fields": fields, "after": cursor}))).body
        _merge(body["value"], page["value"])
        cursor = page.get("next")


def _merge(value: Any, page: Any) -> None:
    if isinstance(value, list):
        value.extend(page)
        return
    for name, member in page.items():
        if name in value:
            _merge(value[name], member)
        else:
            value[name] = member
