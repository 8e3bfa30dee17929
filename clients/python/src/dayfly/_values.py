"""Argument and result types of the client's calls."""

import json
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, Generic, Literal, TypedDict, TypeVar

V = TypeVar("V")


@dataclass(frozen=True)
class Reading(Generic[V]):
    """The result of a read. Pass it as `observed` to remove only the writes that it saw."""

    value: V
    exists: bool
    context: str | None
    expires_at: int | None = None


@dataclass(frozen=True)
class Item:
    """A key, or a field of a map, with its value."""

    key: str
    type: str
    value: Any
    expires_at: int | None = None


@dataclass(frozen=True)
class ItemTtl:
    """The deadline of a set element or map field. `path` holds the field names that lead to it."""

    path: list[str]
    type: str
    expires_at: int
    element: Any = None


@dataclass(frozen=True)
class Page:
    """One page of a listing. If `next` is set, pass it as `after` to get the next page."""

    items: list[Item]
    next: str | None


@dataclass(frozen=True)
class ViewInfo:
    """A view in a listing. `bytes` is its memory use on the responding replica."""

    name: str
    definition: dict[str, Any]
    bytes: int


@dataclass(frozen=True)
class TriggerInfo:
    """A trigger's status. `id` stays the same when the trigger's call is retried."""

    name: str
    id: str
    state: Literal["waiting", "running", "retrying", "done"]
    attempts: int
    definition: dict[str, Any]
    error: str | None = None


class _Agreement(TypedDict, total=False):
    agrees: bool


class Member(_Agreement):
    name: str
    state: Literal["awake", "dormant", "gone"]
    host: str
    region: str
    zone: str
    awake_until: int
    incarnation: int


# The server rejects a TTL of more than 100 years.
TTL_SECONDS_MAX = 100 * 365 * 86_400
Fresh = bool | Literal["best-effort"]
Confirmation = Literal["local", "best-effort", "broker", "stored"]


class RequestOptions(TypedDict, total=False):
    """Options for a write or batch. `idempotency_key=None` sends no key.

    `confirm` is what the write waits for, by default the server's setting of that name. A
    "best-effort" write waits briefly for the broker, and succeeds without it too.
    """

    idempotency_key: str | None
    observed: Reading[Any] | str
    confirm: Confirmation


class WriteOptions(RequestOptions, total=False):
    """Options for a write that can set an expiry.

    `expires_in` is a timedelta or seconds, and `expires_at` an aware datetime or milliseconds since
    the Unix epoch. None means that the value never expires.
    `ttl_if_none` applies the TTL only where there is none yet.
    """

    expires_in: float | timedelta | None
    expires_at: int | datetime | None
    ttl_if_none: bool


@dataclass(frozen=True)
class Operation(Generic[V]):
    """A write that has not been sent yet, built with `dayfly.op`."""

    type: str
    key: str
    body: dict[str, Any]
    options: RequestOptions


def as_part(operation: Operation[Any]) -> dict[str, Any]:
    """Returns the JSON for an operation inside a batch or map update."""
    if not isinstance(operation, Operation):
        raise TypeError('expected operations such as dayfly.op.gcounter("visits").increment()')
    if operation.options:
        raise TypeError(f"an operation inside a batch or an update takes no {', '.join(operation.options)}")
    return {"type": operation.type, **operation.body}


def as_batch(operations: Iterable[Operation[Any]]) -> list[dict[str, Any]]:
    return [{**as_part(operation), "key": operation.key} for operation in operations]


def check_fresh(fresh: object) -> None:
    if not (isinstance(fresh, bool) or fresh == "best-effort"):
        raise ValueError(f'fresh must be True, False or "best-effort", not {fresh!r}')


def to_seconds(duration: float | timedelta) -> float:
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def to_epoch_ms(time: int | datetime | None) -> int | None:
    if not isinstance(time, datetime):
        return time
    if time.utcoffset() is None:
        raise ValueError("expires_at needs a datetime with a time zone, as from datetime.now(timezone.utc)")
    return round(time.timestamp() * 1000)


def to_json(value: object) -> str:
    return json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":"))


def to_item(item: dict[str, Any]) -> Item:
    return Item(item["key"], item["type"], item.get("value"), item.get("expires_at"))


def to_page(body: dict[str, Any]) -> Page:
    return Page([to_item(item) for item in body["values"]], body.get("next"))


def to_trigger(body: dict[str, Any]) -> TriggerInfo:
    error = body.get("error")
    return TriggerInfo(body["trigger"], body["id"], body["state"], body["attempts"], body["definition"], error)
