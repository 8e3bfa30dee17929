"""Lets concurrent calls share one request. JavaScript's `groups.js` has the same rules."""

import asyncio
import json
from collections.abc import Awaitable, Callable, Hashable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

from ._futures import settle

FRESH = "dayfly-fresh"
CALLS_MAX = 128
# The writes of a group must fit in one frame of the default size.
_GROUP_LENGTH_MAX = 24_000
# The calls that follow others on their key may exceed these limits, since they would otherwise wait
# for a round trip. A server of 0.3.0 takes fewer calls, and no mixed groups.
MIXED_CALLS_MAX = 1024
_UNMIXED_CALLS_MAX = 256
# Half of nginx's default limit for a request body.
_FOLLOWERS_LENGTH_MAX = 512 << 10
CALL_HEADERS = ("idempotency-key", "dayfly-retry", "dayfly-observed", "prefer")
# A group gets the latest session token of its calls, which covers the others.
_MERGED_HEADERS = ("dayfly-after", "dayfly-context", "prefer", FRESH)


@dataclass(eq=False)
class GroupedCall:
    """An effect that offers a call for a group. It results in the call's outcome, or in None if the
    call must be sent alone."""

    # Equal for the calls that have the same server, session and credentials.
    route: Hashable
    is_write: bool
    # Equal for the reads, or the writes, that have the same options.
    options: Hashable
    # The call as an element of the group's body.
    text: str
    # The headers for the group.
    headers: dict[str, str]
    limit: float
    # Returns the plan that sends these calls, and results in their outcomes.
    send: Callable[[Sequence["GroupedCall"]], Any]
    # If the call has waited, its position, and those of the unfinished calls directly before it.
    ticket: Hashable = None
    ahead: list[Hashable] = field(default_factory=list)


def group_path(has_reads: bool, has_writes: bool) -> str:
    return "/v1/group/" + ("reads" if not has_writes else "mixed" if has_reads else "writes")


def is_groupable(target: str) -> bool:
    return target.startswith("/v1/data/") or target in ("/v1/batch", "/v1/read")


def fixed_headers(headers: dict[str, str]) -> frozenset[tuple[str, str]]:
    """Returns the shared headers that all calls of a group must agree on."""
    return frozenset(item for item in headers.items() if item[0] not in _MERGED_HEADERS)


def headers_of(calls: Sequence[GroupedCall]) -> dict[str, str]:
    """A group has the preferences of its writes, if it has any, and is as fresh as any of its calls."""
    leading = next((call for call in reversed(calls) if call.is_write), calls[-1])
    headers = leading.headers | {name: value for name, value in calls[-1].headers.items() if name != "prefer"}
    # "true" sorts after "best-effort".
    fresh = max(call.headers.get(FRESH, "") for call in calls)
    return headers | {FRESH: fresh} if fresh else headers


def encode(method: str, target: str, headers: dict[str, str], body: str | None) -> str:
    """Keeps the text of the body, so that an idempotency key names the same request in a retry."""
    head = json.dumps({"method": method, "path": target, "headers": headers}, separators=(",", ":"))
    return head if body is None else f'{head[:-1]},"body":{body}}}'


@dataclass
class _Group:
    calls: list[GroupedCall] = field(default_factory=list)
    length: int = 0
    write: GroupedCall | None = None
    has_reads: bool = False

    def add(self, call: GroupedCall) -> None:
        self.calls.append(call)
        self.length += len(call.text)
        self.write = call if call.is_write else self.write
        self.has_reads |= not call.is_write

    def has_room_for(self, call: GroupedCall) -> bool:
        return len(self.calls) < CALLS_MAX and self.length + len(call.text) <= _GROUP_LENGTH_MAX

    def accepts_follower(self, call: GroupedCall) -> bool:
        calls_max = MIXED_CALLS_MAX if self.write and self.has_reads else _UNMIXED_CALLS_MAX
        has_room = len(self.calls) < calls_max and self.length + len(call.text) <= _FOLLOWERS_LENGTH_MAX
        is_confirmed_alike = not (call.is_write and self.write) or self.write.options == call.options
        return has_room and self.calls[0].route == call.route and is_confirmed_alike


def partition(calls: Iterable[GroupedCall]) -> list[list[GroupedCall]]:
    """Divides calls into groups. A call that cannot follow those ahead of it is alone."""
    groups: list[_Group] = []
    latest: dict[Hashable, _Group] = {}
    by_ticket: dict[Hashable, _Group] = {}
    for call in calls:
        # Writes may follow a read that has waited, and would delay the other reads.
        kind = (call.route, call.is_write, call.options, call.ticket is None)
        group = _group_ahead(call, by_ticket) if call.ahead else latest.get(kind)
        if call.ahead and not group:
            groups.append(_Group([call]))
            continue
        if not group or not (call.ahead or group.has_room_for(call)):
            groups.append(group := _Group())
            latest[kind] = group
        group.add(call)
        by_ticket[call.ticket] = group
    return [group.calls for group in groups]


def _group_ahead(call: GroupedCall, by_ticket: dict[Hashable, _Group]) -> _Group | None:
    group, *others = (by_ticket.get(ticket) for ticket in call.ahead)
    return group if group and all(other is group for other in others) and group.accepts_follower(call) else None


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
            if group[0].ticket:
                # Otherwise the tasks' next calls would seem to be made at once, and take turns.
                await asyncio.sleep(0)
