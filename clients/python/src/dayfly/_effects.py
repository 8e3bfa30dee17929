"""Plans, in which all logic is written once for the blocking and the asyncio client.

A plan is a generator that yields effects. A driver performs each, and sends back its result.
"""

import inspect
from collections.abc import Awaitable, Callable, Generator, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Generic, TypeAlias, TypeVar

from ._claims import Claims
from ._groups import GroupedCall
from ._order import Turn

T = TypeVar("T")


class Acquire:
    """Ends the plan's previous request, and results in the `Exchange` for its next one."""


@dataclass
class Sleep:
    seconds: float


@dataclass
class Spawn:
    """Runs another plan in the background. It must end soon, and raise nothing."""

    plan: "Plan[None]"


@dataclass(eq=False)
class GatheredCall:
    plan: "Plan[Any]"
    # The claims with which the plan asks for its turn.
    claims: Claims


@dataclass
class Gather:
    """Runs plans so that their calls share requests. Results in the value or exception of each."""

    session: object
    calls: Sequence[GatheredCall]


@dataclass
class Resolve:
    """Results in the return value of a user's callback, awaited if necessary."""

    callback: Callable[[], object]


@dataclass
class Emit(Generic[T]):
    """Yields values to the caller."""

    values: Iterable[T]


Effect: TypeAlias = Acquire | Awaitable[Any] | Sleep | Spawn | Gather | GroupedCall | Turn | Resolve
Plan: TypeAlias = Generator[Effect, Any, T]
StreamPlan: TypeAlias = Generator[Effect | Emit[T], Any, None]


def completed(outcome: Any) -> Plan[Any]:
    """Returns the result of an I/O call, which the blocking client has at once."""
    return (yield outcome) if inspect.iscoroutine(outcome) else outcome


def resume(plan: StreamPlan[T], result: object, error: Exception | None) -> Effect | Emit[T] | None:
    try:
        return plan.send(result) if error is None else plan.throw(error)
    except StopIteration:
        return None
