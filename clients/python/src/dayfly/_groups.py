"""Lets concurrent calls share one request. JavaScript's `groups.js` has the same rules."""

import asyncio
import json
from collections.abc import Awaitable, Callable, Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from ._futures import settle

CALLS_MAX = 128
# The writes of a group must fit in one frame of the default size.
_GROUP_LENGTH_MAX = 24_000
_CALL_LENGTH_MAX = 8_000
_CALL_HEADERS = ("idempotency-key", "dayfly-retry", "dayfly-observed")
# A group gets the latest session token of its calls, which covers the others.
_SESSION_HEADERS = ("dayfly-after", "dayfly-context")
_HOST_PREFERENCES = ("confirm=", "outage=", "wait=")


@dataclass(eq=False)
class GroupedCall:
    """An effect that offers a call for a group. It results in the call's outcome, or in None if the
    call must be sent alone."""

    # Equal for the calls that may share a request.
    key: Hashable
    # The call as an element of the group's body.
    text: str
    # The headers for the group.
    headers: dict[str, str]
    limit: float
    # Returns the plan that sends these calls, and results in their outcomes.
    send: Callable[[Sequence["GroupedCall"]], Any]


def is_groupable(target: str, body: str | None) -> bool:
    # A decrement of a bounded counter waits for a lease.
    is_key = target.startswith("/v1/data/") and not target.startswith("/v1/data/bcounter/")
    return (is_key or target in ("/v1/batch", "/v1/read")) and len(target) + len(body or "") <= _CALL_LENGTH_MAX


def split_headers(headers: dict[str, str]) -> tuple[dict[str, str], dict[str, str]]:
    """Returns the headers of a call that are its own, and those that its group shares."""
    own = {name: headers[name] for name in _CALL_HEADERS if name in headers}
    shared = {name: value for name, value in headers.items() if name not in own and name != "prefer"}
    for preference in filter(None, headers.get("prefer", "").split(", ")):
        part = shared if preference.startswith(_HOST_PREFERENCES) else own
        part["prefer"] = f"{part['prefer']}, {preference}" if "prefer" in part else preference
    return own, shared


def without_session(headers: dict[str, str]) -> frozenset[tuple[str, str]]:
    return frozenset(item for item in headers.items() if item[0] not in _SESSION_HEADERS)


def encode(method: str, target: str, headers: dict[str, str], body: str | None) -> str:
    """Keeps the text of the body, so that an idempotency key names the same request in a retry."""
    head = json.dumps({"method": method, "path": target, "headers": headers}, separators=(",", ":"))
    return head if body is None else f'{head[:-1]},"body":{body}}}'


def partition(calls: Iterable[GroupedCall]) -> Iterator[list[GroupedCall]]:
    """Divides calls into groups."""
    by_key: dict[Hashable, list[GroupedCall]] = {}
    for call in calls:
        by_key.setdefault(call.key, []).append(call)
    for alike in by_key.values():
        group: list[GroupedCall] = []
        length = 0
        for call in alike:
            if len(group) == CALLS_MAX or length > _GROUP_LENGTH_MAX:
                yield group
                group, length = [], 0
            group.append(call)
            length += len(call.text)
        yield group


class GroupQueue:
    """The calls that one event loop has made in its current iteration."""

    def __init__(self, run: Callable[[Any], Awaitable[Any]], spawn: Callable[[Any], object]) -> None:
        self._run, self._spawn = run, spawn
        self._futures: dict[GroupedCall, asyncio.Future[Any]] = {}

    def add(self, call: GroupedCall) -> "asyncio.Future[Any]":
        future = self._futures[call] = asyncio.get_running_loop().create_future()
        return future

    def send(self) -> None:
        for group in partition(call for call, future in self._futures.items() if not future.done()):
            if len(group) == 1:
                self._futures[group[0]].set_result(None)
            else:
                self._spawn(self._deliver(group))

    async def _deliver(self, group: list[GroupedCall]) -> None:
        futures = [self._futures[call] for call in group]
        try:
            outcomes = await self._run(group[-1].send(group))
        except Exception as error:
            outcomes = [error] * len(group)
        for future, outcome in zip(futures, outcomes, strict=True):
            settle(future, outcome)
