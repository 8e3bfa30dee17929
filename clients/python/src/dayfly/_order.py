"""Makes concurrent calls on one key take effect in the order in which they were made.

A call is sent only after all earlier calls that do not commute with it have ended, including their
retries. A group therefore never holds two such calls, and nothing depends on how a server orders it.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial

from ._claims import EXCLUSIVE, READ, Access, Claims, KeyName
from ._futures import settle, within


@dataclass
class Turn:
    """An effect that waits for the earlier calls, and raises TimeoutError after `seconds`.

    The plan keeps its turn until it ends, emits a value, or asks for one with other claims.
    """

    # The calls of different sessions are independent.
    session: object
    claims: Claims
    seconds: float


@dataclass(eq=False)
class _Stage:
    """Consecutive calls on one key that commute."""

    access: Access
    # An ordered set, so that commuting calls too are sent in order.
    tickets: "dict[Ticket, None]" = field(default_factory=dict)


@dataclass(eq=False)
class Ticket:
    """The position of one call."""

    claims: Claims
    stages: dict[KeyName, _Stage] = field(default_factory=dict)
    # The number of keys at which it is not in the first stage.
    blocked: int = 0
    on_ready: Callable[[], None] | None = None

    @property
    def is_ready(self) -> bool:
        return self.blocked == 0


class CallOrder:
    """The unfinished calls of one session in one event loop, or in one blocking `gather`."""

    def __init__(self) -> None:
        # The first stage of each key is running, and is never empty.
        self._stages: dict[KeyName, deque[_Stage]] = {}
        self._listings: dict[Ticket, None] = {}

    @property
    def is_empty(self) -> bool:
        return not (self._stages or self._listings)

    def enter(self, claims: Claims) -> Ticket:
        ticket = Ticket(claims)
        for name, access in claims.keys.items():
            if name not in self._stages:
                self._open(name)
            self._append(ticket, name, access)
        if claims.range:
            self._listings[ticket] = None
            for name in self._stages:
                if name in claims.range:
                    self._append(ticket, name, READ)
        return ticket

    def leave(self, ticket: Ticket) -> None:
        """Ends a call, whether or not its turn has come. A second `leave` does nothing."""
        self._listings.pop(ticket, None)
        stages, ticket.stages = ticket.stages, {}
        for name, stage in stages.items():
            del stage.tickets[ticket]
            self._advance(name)

    def _open(self, name: KeyName) -> None:
        """Starts the queue of a key with the earlier listings that read it."""
        self._stages[name] = deque()
        for listing in self._listings:
            if listing.claims.range and name in listing.claims.range:
                self._append(listing, name, READ)

    def _append(self, ticket: Ticket, name: KeyName, access: Access) -> None:
        stages = self._stages[name]
        if not stages or access is EXCLUSIVE or stages[-1].access != access:
            stages.append(_Stage(access))
        stages[-1].tickets[ticket] = None
        ticket.stages[name] = stages[-1]
        ticket.blocked += len(stages) > 1

    def _advance(self, name: KeyName) -> None:
        stages = self._stages[name]
        if stages[0].tickets:
            return
        while stages and not stages[0].tickets:
            stages.popleft()
        if not stages:
            del self._stages[name]
            return
        for ticket in stages[0].tickets:
            ticket.blocked -= 1
            if ticket.is_ready and ticket.on_ready:
                ticket.on_ready()


class Place:
    """The ticket that a plan holds, if any, in one of the orders of its event loop."""

    def __init__(self, orders: dict[object, CallOrder], scope: object) -> None:
        self._orders, self._scope = orders, scope
        self._key: object = None
        self._ticket: Ticket | None = None

    def take(self, session: object, claims: Claims) -> Ticket:
        """Returns the ticket for these claims. One for other claims is given up."""
        if self._ticket is None or self._ticket.claims != claims:
            self.leave()
            self._key = (self._scope, session)
            if self._key not in self._orders:
                self._orders[self._key] = CallOrder()
            self._ticket = self._orders[self._key].enter(claims)
        return self._ticket

    def leave(self) -> None:
        ticket, self._ticket = self._ticket, None
        if ticket and (order := self._orders.get(self._key)):
            order.leave(ticket)
            if order.is_empty:
                del self._orders[self._key]


async def await_turn(ticket: Ticket, seconds: float) -> None:
    if not ticket.is_ready:
        ready = asyncio.get_running_loop().create_future()
        ticket.on_ready = partial(settle, ready, None)
        await within(seconds, ready)


class TurnQueue:
    """The turns of the calls in a blocking `gather`, by their index."""

    def __init__(self, claims: Sequence[Claims]) -> None:
        self._order = CallOrder()
        self._tickets = [self._order.enter(it) for it in claims]
        # When each waiting call gives up.
        self._deadlines: dict[int, float] = {}

    def wait(self, index: int, seconds: float) -> None:
        self._deadlines[index] = time.monotonic() + seconds

    def leave(self, index: int) -> None:
        self._order.leave(self._tickets[index])

    def take_due(self) -> dict[int, object]:
        """Returns the result of each wait that has ended: None, or a TimeoutError."""
        now, due = time.monotonic(), dict[int, object]()
        for index, deadline in list(self._deadlines.items()):
            if now > deadline or self._tickets[index].is_ready:
                due[index] = TimeoutError() if now > deadline else None
                del self._deadlines[index]
        return due
