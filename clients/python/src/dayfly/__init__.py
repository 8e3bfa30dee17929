"""Client for Dayfly, a replicated CRDT database. Start with `Client` or `AsyncClient`."""

from ._client import AsyncClient, Client
from ._definitions import Trigger, View
from ._drivers import Asyncio, Blocking
from ._errors import DayflyError, NotReached, OutcomeUnknown, Refused, SessionAhead, SessionLost, Unavailable
from ._handles import BCounter, Extreme, Flag, GCounter, GSet, Handle, Map, Pair, PnCounter, Register, Set, op
from ._session import Session
from ._values import Item, Member, Operation, Page, Reading, TriggerInfo, ViewInfo

__all__ = [
    "AsyncClient", "Asyncio", "BCounter", "Blocking", "Client", "DayflyError", "Extreme", "Flag", "GCounter", "GSet",
    "Handle", "Item", "Map", "Member", "NotReached", "Operation", "OutcomeUnknown", "Page", "Pair", "PnCounter",
    "Reading", "Refused", "Register", "Session", "SessionAhead", "SessionLost", "Set", "Trigger", "TriggerInfo",
    "Unavailable", "View", "ViewInfo", "op",
]  # fmt: skip
