"""Makes concurrent calls on one key take effect in the order in which they were made.

A call is sent only after all earlier calls that do not commute with it have ended, including their
retries. So that this builds no backlog, the waiting calls follow each other in one group, which the
server applies in order.
"""

import asyncio
import math
import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import partial
from itertools import islice, pairwise, takewhile
from operator import is_not

from ._claims import EXCLUSIVE, READ, Access, Claims, KeyName
from ._futures import settle, within
from ._groups import MIXED_CALLS_MAX, GroupedCall


class EarlyEnd(Enum):
    """Why a wait is over although earlier calls have not finished."""

    # The call may be sent in their group.
    INVITED = auto()
    PAUSED = auto()


@dataclass
class Turn:
    """An effect that waits for the earlier calls, and raises TimeoutError after `seconds`.

    It results in None, or in an `EarlyEnd`. The plan keeps its turn until it returns, emits a
    value, or asks for one with other claims.
    """

    # The calls of different sessions are independent.
    session: object
    claims: Claims
    seconds: float
    # Whether the call takes effect with its next request, and that may join a group.
    may_share: bool = False
    # When the wait ends with `PAUSED`.
    pause_seconds: float = math.inf


@dataclass(eq=False)
class _Stage:
    """Consecutive calls on one key that commute."""

    access: Access
    # The iteration of the event loop in which its first call was made.
    iteration: int
    # Whether calls keep arriving while earlier ones wait.
    is_busy: bool
    # Whether its calls have been invited. A further one then waits for their group.
    is_closed: bool = False
    # An ordered set, so that commuting calls too are sent in order.
    tickets: "dict[Ticket, None]" = field(default_factory=dict)

    def may_follow(self, ahead: "_Stage") -> bool:
        """If the response to a group is lost, a read's retry also sees the later writes.

        These therefore follow a read only to prevent a backlog.
        """
        return self.is_busy or ahead.access != READ or self.access == READ

    @property
    def may_share(self) -> bool:
        return all(ticket.wake and ticket.may_share for ticket in self.tickets)


@dataclass(eq=False)
class Ticket:
    """The position of one call."""

    claims: Claims
    stages: dict[KeyName, _Stage] = field(default_factory=dict)
    # The number of keys at which it is not in the first stage.
    blocked: int = 0
    # Set while the call waits.
    wake: Callable[[EarlyEnd | None], None] | None = None
    may_share: bool = False

    @property
    def is_ready(self) -> bool:
        return self.blocked == 0


class CallOrder:
    """The unfinished calls of one session in one event loop, or in one blocking `gather`."""

    def __init__(self) -> None:
        # The first stage of each key is running, and is never empty.
        self._stages: dict[KeyName, deque[_Stage]] = {}
        self._listings: dict[Ticket, None] = {}
        self._iteration = 0
        self._is_in_iteration = False

    @property
    def is_empty(self) -> bool:
        return not (self._stages or self._listings)

    def note_iteration(self) -> None:
        """Separates the calls of this iteration of the event loop from later ones."""
        if not self._is_in_iteration:
            self._is_in_iteration = True
            asyncio.get_running_loop().call_soon(self._end_iteration)

    def _end_iteration(self) -> None:
        self._iteration, self._is_in_iteration = self._iteration + 1, False

    def locate(self, ticket: Ticket, call: GroupedCall) -> None:
        """Records which calls the first request after a wait must follow."""
        if not ticket.may_share:
            return
        ticket.may_share, call.ticket = False, ticket
        for name, own in ticket.stages.items():
            earlier = [stage for stage in takewhile(partial(is_not, own), self._stages[name]) if stage.tickets]
            if earlier:
                # No group has the stage itself.
                call.ahead += earlier[-1].tickets if own.may_follow(earlier[-1]) else [own]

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
        last = stages[-1] if stages else None
        if not last or access is EXCLUSIVE or last.access != access or last.is_closed:
            is_busy = last is not None and (last.is_busy or last.iteration != self._iteration)
            stages.append(_Stage(access, self._iteration, is_busy))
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
            if ticket.is_ready and ticket.wake:
                ticket.wake(None)
        if stages[0].may_share:
            _invite(islice(stages, MIXED_CALLS_MAX))


def _invite(stages: Iterable[_Stage]) -> None:
    """Lets the waiting calls follow in the group of the first stage."""
    for ahead, stage in pairwise(stage for stage in stages if stage.tickets):
        if not (stage.may_share and stage.may_follow(ahead)):
            return
        stage.is_closed = True
        for ticket in stage.tickets:
            if ticket.wake:
                ticket.wake(EarlyEnd.INVITED)


class Place:
    """The ticket that a plan holds, if any, in one of the orders of its event loop."""

    def __init__(self, orders: dict[object, CallOrder]) -> None:
        self._orders = orders
        self._key: object = None
        self._ticket: Ticket | None = None

    def take(self, session: object, claims: Claims) -> Ticket:
        """Returns the ticket for these claims. One for other claims is given up."""
        if self._ticket is None or self._ticket.claims != claims:
            self.leave()
            self._key = (asyncio.get_running_loop(), session)
            if self._key not in self._orders:
                self._orders[self._key] = CallOrder()
            self._orders[self._key].note_iteration()
            self._ticket = self._orders[self._key].enter(claims)
        return self._ticket

    def locate(self, call: GroupedCall) -> None:
        if self._ticket:
            self._orders[self._key].locate(self._ticket, call)

    def leave(self) -> None:
        ticket, self._ticket = self._ticket, None
        if ticket and (order := self._orders.get(self._key)):
            order.leave(ticket)
            if order.is_empty:
                del self._orders[self._key]


async def await_turn(ticket: Ticket, turn: Turn) -> EarlyEnd | None:
    if ticket.is_ready:
        return None
    woken: asyncio.Future[EarlyEnd | None] = asyncio.get_running_loop().create_future()
    ticket.wake, ticket.may_share = partial(settle, woken), turn.may_share
    try:
        await within(min(turn.seconds, turn.pause_seconds), woken)
    except TimeoutError:
        if turn.seconds <= turn.pause_seconds:
            raise
        return EarlyEnd.PAUSED
    finally:
        ticket.wake = None
    return None if ticket.is_ready else woken.result()


class TurnQueue:
    """The turns of the calls in a blocking `gather`, by their index."""

    def __init__(self, claims: Sequence[Claims]) -> None:
        self.order = CallOrder()
        self.tickets = [self.order.enter(it) for it in claims]
        # When each waiting call times out, and the results of the waits that have ended.
        self._deadlines: dict[int, float] = {}
        self._due: dict[int, object] = {}

    def wait(self, index: int, turn: Turn) -> None:
        ticket, self._deadlines[index] = self.tickets[index], time.monotonic() + turn.seconds
        if ticket.is_ready:
            self._due[index] = None
        else:
            ticket.wake, ticket.may_share = partial(self._due.__setitem__, index), turn.may_share

    def take_due(self) -> dict[int, object]:
        """Returns the result of each wait that has ended, as `await_turn` does, or a TimeoutError."""
        now = time.monotonic()
        due = self._due | {index: TimeoutError() for index, deadline in self._deadlines.items() if now > deadline}
        self._due.clear()
        for index in due:
            self.tickets[index].wake = None
            del self._deadlines[index]
        return dict(sorted(due.items()))
