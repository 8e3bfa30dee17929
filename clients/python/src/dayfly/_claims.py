"""Describes which keys a call uses, and with which other calls it commutes."""

from collections.abc import Hashable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from ._values import Operation

# Calls on one key commute if they have the same access, unless that is EXCLUSIVE.
Access = Hashable
EXCLUSIVE: Access = None
READ: Access = "read"
HIT: Access = "hit"

_TTL_OPTIONS = ("expires_in", "expires_at", "ttl_if_none")
_COUNTING = ("increment", "decrement")


class KeyName(NamedTuple):
    type: str
    key: str


@dataclass(frozen=True)
class KeyRange:
    """The keys with a prefix, of one type or of all."""

    prefix: str
    type: str | None = None

    def __contains__(self, name: KeyName) -> bool:
        return name.key.startswith(self.prefix) and self.type in (None, name.type)


@dataclass(frozen=True)
class Claims:
    keys: Mapping[KeyName, Access]
    # Further keys that the call reads.
    range: KeyRange | None = None
    # Whether it decrements a bounded counter.
    takes_lease: bool = False


def reading(names: Iterable[KeyName]) -> Claims:
    return Claims(dict.fromkeys(names, READ))


def listing(prefix: str, type: str | None = None) -> Claims:
    return Claims({}, KeyRange(str(prefix or ""), type))


def writing(operations: Iterable[Operation[Any]]) -> Claims:
    keys: dict[KeyName, Access] = {}
    takes_lease = False
    for operation in operations:
        name, access = KeyName(operation.type, operation.key), _access(operation.type, operation.body)
        keys[name] = access if keys.get(name, access) == access else EXCLUSIVE
        takes_lease |= operation.type == "bcounter" and "decrement" in operation.body
    return Claims(keys, takes_lease=takes_lease)


def _access(type: str, body: Mapping[str, Any]) -> Access:
    """Writes commute if they only add to a value, and have the same TTL options."""
    # The text distinguishes None, which removes a TTL, from a missing option.
    ttl = tuple(f"{option}={body[option]!r}" for option in _TTL_OPTIONS if option in body)
    if "update" in body:
        inner = {_access(part["type"], part) for part in body["update"].values()}
        return ("update", ttl, *inner) if len(inner) == 1 and EXCLUSIVE not in inner else EXCLUSIVE
    # Whether a bounded counter accepts a decrement depends on the increments before it.
    if type == "bcounter" and "decrement" in body:
        return ("take", ttl)
    if any(name in body for name in _COUNTING):
        return ("count", ttl)
    return ("add", ttl) if "add" in body else EXCLUSIVE
