"""Key handles, with one class for each set of operations."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Generic
from urllib.parse import quote

from ._claims import Claims, KeyName, reading, writing
from ._cluster import Request, read_request
from ._collections import Order, Standing, ValuePage, to_standing
from ._effects import Emit, Plan, StreamPlan, T
from ._errors import OutcomeUnknown
from ._methods import Bound, M, call, collection_write, stream, write
from ._pages import read_rest, read_whole
from ._requester import Watched
from ._values import (
    Fresh,
    Item,
    ItemTtl,
    Operation,
    Reading,
    RequestOptions,
    V,
    WriteOptions,
    as_part,
    to_epoch_ms,
    to_json,
    to_seconds,
)

if TYPE_CHECKING:
    from typing_extensions import Unpack

NAME_BYTES_MAX = 1024
Fields = dict[str, dict[str, Any]]


class Handle(Bound[M], Generic[M, V]):
    """A handle for one key.

    Writes return the key's new value, or None with `minimal=True`, which is the default for a set,
    map or pair. A missing key reads as the empty value of its type.
    """

    def __init__(self, owner: Bound[M], type: str, key: str, empty: Callable[[], V]) -> None:
        self.type, self.key, self._empty, self._mode = type, key, empty, owner._mode
        if owner._mode:
            self._requester = owner._requester
        self._path = f"/v1/data/{type}/{segment(key)}"

    def __repr__(self) -> str:
        return f"<dayfly {self.type} {self.key!r}>"

    @call
    def get(self, *, fresh: Fresh | None = None) -> Plan[V]:
        """Returns the current value."""
        return self._get(fresh)

    @call
    def read(self, *, fresh: Fresh | None = None) -> Plan[Reading[V]]:
        """Returns the value, whether the key exists, its expiry, and the context for `observed`."""
        # Use /v1/read: unlike a 404, its response has a context even if the key does not exist.
        request = read_request([(self.type, self.key)], claims=self._read_claims())
        reader = self._reader(fresh)
        response = yield from read_whole(reader, self._path, reader.send(request))
        [item] = response.body.get("values", [response.body])
        return Reading(
            self._value(item), "value" in item, response.headers.get("dayfly-context"), item.get("expires_at")
        )

    @call
    def until(self, bound: Any, *, timeout: float | None = None) -> Plan[V]:
        """Waits until a counter reaches `bound`, a set contains it, or a value equals it.

        Raises `NotReached` on timeout.
        """
        bound = _listed(bound) if isinstance(self, GSet) else bound
        attempt = self._requester.until(self._path, bound, timeout)
        return self._value((yield from read_whole(self._reader(False), self._path, attempt)).body)

    @stream
    def watch(self) -> Watched[V]:
        """Yields the current value, then each new one. Rapid changes may be coalesced."""
        return self._requester.watch(Request("GET", self._path), self._value)

    @write
    def delete(self, **options: Unpack[RequestOptions]) -> Operation[None]:
        """Deletes the key. Concurrent writes survive."""
        return Operation(self.type, self.key, {"delete": True}, options)

    @write
    def expire(self, **options: Unpack[WriteOptions]) -> Operation[bool]:
        """Sets or removes the TTL of the whole key, and returns whether the key exists.

        It writes no value and never recreates the key.
        """
        return self._expire(True, options)

    @call
    def ttls(self, *, fresh: Fresh | None = None) -> Plan[list[ItemTtl]]:
        """Returns the deadlines of elements and fields. `read` returns that of the whole key."""
        items = yield from self._reader(fresh).collect(self._query(ttls="true", after=""), "ttls")
        return [ItemTtl(item["path"], item["type"], item["expires_at"], item.get("element")) for item in items]

    def _read_claims(self) -> Claims:
        return reading([KeyName(self.type, self.key)])

    def _query(self, **parameters: str | int | None) -> Request:
        return Request("GET", self._path, parameters, claims=self._read_claims())

    def _ask(self, fresh: Fresh | None, **parameters: str | int | None) -> Plan[dict[str, Any]]:
        return self._fetch(fresh, self._query(**parameters))

    def _expire(self, target: object, options: WriteOptions) -> Operation[Any]:
        if "expires_in" not in options and "expires_at" not in options:
            raise TypeError("expire needs expires_in or expires_at, as in expires_in=60")
        return self._operation("expire", target, options)

    def _operation(self, name: str, argument: object, options: Any) -> Operation[V]:
        expiry: dict[str, object] = {}
        if "expires_in" in options:
            expiry["expires_in"] = to_seconds(options.pop("expires_in"))
        if "expires_at" in options:
            expiry["expires_at"] = to_epoch_ms(options.pop("expires_at"))
        if options.pop("ttl_if_none", False):
            expiry["ttl_if_none"] = True
        return Operation(self.type, self.key, {name: argument, **expiry}, options)

    def _apply(self, operation: Operation[V]) -> Plan[V | None]:
        options: Any = dict(operation.options)
        is_expire = "expire" in operation.body
        # If each write returned a whole collection, filling one would take quadratic time.
        is_minimal = options.pop("minimal", isinstance(self, Collection) and not is_expire)
        if "delete" in operation.body:
            yield from self._requester.write(Request("DELETE", self._path, claims=writing([operation])), options)
            return None
        request = Request("POST", self._path, body=to_json(operation.body), claims=writing([operation]))
        if is_minimal or is_expire:
            request.headers["prefer"] = "return=minimal" if is_minimal else "return=exists"
        body = (yield from self._requester.write(request, options)).body
        if is_minimal:
            return None
        if is_expire:
            return body.get("exists")
        try:
            yield from read_rest(self._reader(False), self._path, body)
        except Exception as error:
            raise OutcomeUnknown(f"the write was applied, but reading the new value failed: {error}") from error
        return self._value(body)

    def _get(self, fresh: Fresh | None, fields: str | None = None) -> Plan[V]:
        reader = self._reader(fresh)
        attempt = reader.send(self._query(fields=fields))
        return self._value((yield from read_whole(reader, self._path, attempt, fields)).body)

    def _value(self, body: Mapping[str, V]) -> V:
        value = body.get("value")
        return self._empty() if value is None else value


class GCounter(Handle[M, int]):
    @write
    def increment(self, by: int = 1, **options: Unpack[WriteOptions]) -> Operation[int]:
        return self._operation("increment", by, options)


class PnCounter(GCounter[M]):
    @write
    def decrement(self, by: int = 1, **options: Unpack[WriteOptions]) -> Operation[int]:
        return self._operation("decrement", by, options)


class BCounter(PnCounter[M]):
    """A bounded counter.

    A decrement larger than its value raises `Refused` with the code `insufficient`.
    """

    @call
    def locked(self, *, fresh: Fresh | None = None) -> Plan[int]:
        """Returns the part of the value that is leased to dead or stalled replicas."""
        return int((yield from self._ask(fresh)).get("locked", 0))

    @write
    def unlock(self, **options: Unpack[RequestOptions]) -> Operation[int]:
        """Releases the locked amount. If the lease holder is alive, it may be spent twice."""
        return self._operation("unlock", True, options)


class Collection(Handle[M, V]):
    """A set, map or pair. These reads work at any size. An item is an element or a field name."""

    @call
    def size(self, *, fresh: Fresh | None = None) -> Plan[int]:
        """Returns the number of elements, or of top-level field names."""
        return int((yield from self._ask(fresh, size="true"))["size"])

    @call
    def has(self, item: Any, *, fresh: Fresh | None = None) -> Plan[bool]:
        """Returns whether the item is present."""
        return bool((yield from self._ask(fresh, contains=to_json([item])))["contains"][0])

    @call
    def has_each(self, items: Iterable[Any], *, fresh: Fresh | None = None) -> Plan[list[bool]]:
        """Tests up to 1,000 items, which must fit in one URL."""
        return list((yield from self._ask(fresh, contains=to_json(_listed(items))))["contains"])

    @call
    def page(self, *, limit: int = 100, after: str | None = None, fresh: Fresh | None = None) -> Plan[ValuePage[V]]:
        """Returns at most `limit` items (1 to 10,000). `after` is the previous page's `next`."""
        return self._page((yield from self._ask(fresh, limit=limit, after=after)))

    @stream
    def pages(self, *, limit: int = 100, after: str | None = None, fresh: Fresh | None = None) -> StreamPlan[V]:
        """Yields the value of each non-empty page. The pages are not a snapshot."""
        while True:
            page = self._page((yield from self._ask(fresh, limit=limit, after=after)))
            if page.value:
                yield Emit([page.value])
            if not (after := page.next):
                return

    @stream
    def watch_size(self) -> Watched[int]:
        """Yields the result of `size`, immediately and after each change."""
        return self._requester.watch(self._query(size="true"), lambda body: body["size"])

    @stream
    def watch_has(self, item: Any) -> Watched[bool]:
        """Yields the result of `has`, immediately and after each change."""
        return self._requester.watch(self._query(contains=to_json([item])), lambda body: body["contains"][0])

    @stream
    def watch_page(self, *, limit: int = 100, after: str | None = None) -> Watched[ValuePage[V]]:
        """Yields the result of `page`, immediately and after each change."""
        return self._requester.watch(self._query(limit=limit, after=after), self._page)

    @write
    def expire_items(self, items: Iterable[Any], **options: Unpack[WriteOptions]) -> Operation[bool]:
        """Sets or removes the TTLs of the items that are present. Returns whether the key exists."""
        return self._expire(_listed(items), options)

    def _page(self, body: dict[str, Any]) -> ValuePage[V]:
        return ValuePage(self._value(body), body.get("next"))


class GSet(Collection[M, list[Any]]):
    @collection_write
    def add(self, elements: Iterable[Any], **options: Unpack[WriteOptions]) -> Operation[list[Any]]:
        return self._operation("add", _listed(elements), options)


class Set(GSet[M]):
    @collection_write
    def remove(self, elements: Iterable[Any], **options: Unpack[WriteOptions]) -> Operation[list[Any]]:
        return self._operation("remove", _listed(elements), options)


class Register(Handle[M, V]):
    @write
    def set(self, value: Any, **options: Unpack[WriteOptions]) -> Operation[V]:
        return self._operation("set", value, options)


class Extreme(Handle[M, float | None]):
    @write
    def set(self, number: float, **options: Unpack[WriteOptions]) -> Operation[float | None]:
        return self._operation("set", number, options)


class Flag(Handle[M, bool]):
    @write
    def enable(self, **options: Unpack[WriteOptions]) -> Operation[bool]:
        return self._operation("enable", True, options)

    @write
    def disable(self, **options: Unpack[WriteOptions]) -> Operation[bool]:
        return self._operation("disable", True, options)


class Map(Collection[M, Fields]):
    """A map. Its value has the form `{field: {type: value}}`."""

    @collection_write
    def update(self, operations: Iterable[Operation[Any]], **options: Unpack[WriteOptions]) -> Operation[Fields]:
        """Applies operations built with `dayfly.op`. Each operation's key names a field."""
        fields: Fields = {}
        for operation in operations:
            part = as_part(operation)
            if fields.setdefault(operation.key, part) is not part:
                raise ValueError(f"the field {operation.key!r} is named twice; use two updates in a batch")
        return self._operation("update", fields, options)

    @collection_write
    def remove(self, fields: Iterable[str], **options: Unpack[RequestOptions]) -> Operation[Fields]:
        return self._operation("remove", _listed(fields), options)

    @call
    def fields(self, names: Iterable[str], *, fresh: Fresh | None = None) -> Plan[Fields]:
        """Returns only the named fields."""
        return self._get(fresh, to_json(_listed(names)))

    @call
    def top(self, count: int, *, order: Order | None = None, fresh: Fresh | None = None) -> Plan[list[Item]]:
        """Returns the `count` fields with the largest numeric values, or the smallest with "asc"."""
        return _top((yield from self._ask(fresh, top=count, order=order)))

    @stream
    def watch_top(self, count: int, *, order: Order | None = None) -> Watched[list[Item]]:
        """Yields the result of `top`, immediately and after each change."""
        return self._requester.watch(self._query(top=count, order=order), _top)

    @call
    def rank(self, field: str, *, order: Order | None = None, fresh: Fresh | None = None) -> Plan[Standing | None]:
        """Returns the field's position in the order of `top`, or None if it is not a number."""
        return to_standing((yield from self._ask(fresh, rank=field, order=order)))

    @stream
    def watch_rank(self, field: str, *, order: Order | None = None) -> Watched[Standing | None]:
        """Yields the result of `rank`, immediately and after each change."""
        return self._requester.watch(self._query(rank=field, order=order), to_standing)


class Pair(Collection[M, Fields]):
    """A pair. Its value has the form of a map with the fields `fst` and `snd`."""

    @collection_write
    def update(self, operation: Operation[Any], **options: Unpack[WriteOptions]) -> Operation[Fields]:
        """Applies an operation built with `dayfly.op`, whose key must be "fst" or "snd"."""
        part = as_part(operation)
        if operation.key not in ("fst", "snd"):
            raise ValueError(f'a pair has only the fields "fst" and "snd", not {operation.key!r}')
        return self._operation(operation.key, part, options)


def segment(name: str) -> str:
    """Encodes the name of a key, view or trigger as a URL path segment."""
    if not isinstance(name, str):
        raise TypeError(f"a name must be a str, not {name!r}")
    if not 1 <= len(name.encode()) <= NAME_BYTES_MAX:
        raise ValueError(f"a name must be 1 to {NAME_BYTES_MAX} bytes long")
    # URL parsers remove the segments "." and "..".
    return name.replace(".", "%2E") if name in (".", "..") else quote(name, safe="")


def _top(body: dict[str, Any]) -> list[Item]:
    return [Item(field["field"], field["type"], field["value"]) for field in body.get("top", [])]


def _listed(elements: Iterable[T]) -> list[T]:
    if isinstance(elements, str | bytes | Mapping):
        raise TypeError(f"expected a list, such as [{elements!r}]")
    return list(elements)


class Handles(Bound[M]):
    """Factory methods for key handles. Creating a handle sends no request."""

    def __init__(self, mode: M) -> None:
        self._mode = mode

    def gcounter(self, key: str) -> GCounter[M]:
        """A grow-only counter."""
        return GCounter(self, "gcounter", key, int)

    def pncounter(self, key: str) -> PnCounter[M]:
        """A counter that supports increments and decrements."""
        return PnCounter(self, "pncounter", key, int)

    def bcounter(self, key: str) -> BCounter[M]:
        """A counter that never falls below zero."""
        return BCounter(self, "bcounter", key, int)

    def lexcounter(self, key: str) -> PnCounter[M]:
        """Lasp's lexicographic counter."""
        return PnCounter(self, "lexcounter", key, int)

    def gset(self, key: str) -> GSet[M]:
        """A grow-only set."""
        return GSet(self, "gset", key, list)

    def orset(self, key: str) -> Set[M]:
        """An add-wins set."""
        return Set(self, "orset", key, list)

    def rwset(self, key: str) -> Set[M]:
        """A remove-wins set."""
        return Set(self, "rwset", key, list)

    def twopset(self, key: str) -> Set[M]:
        """A set in which a removal is final."""
        return Set(self, "twopset", key, list)

    def lwwregister(self, key: str) -> Register[M, Any]:
        """A register in which the last writer wins."""
        return Register(self, "lwwregister", key, lambda: None)

    def mvregister(self, key: str) -> Register[M, list[Any]]:
        """A register that keeps all concurrent values."""
        return Register(self, "mvregister", key, list)

    def ivar(self, key: str) -> Register[M, Any]:
        """A register that keeps its first value."""
        return Register(self, "ivar", key, lambda: None)

    def maxregister(self, key: str) -> Extreme[M]:
        """A register that keeps the largest number written."""
        return Extreme(self, "maxregister", key, lambda: None)

    def minregister(self, key: str) -> Extreme[M]:
        """A register that keeps the smallest number written."""
        return Extreme(self, "minregister", key, lambda: None)

    def ewflag(self, key: str) -> Flag[M]:
        """An enable-wins flag."""
        return Flag(self, "ewflag", key, bool)

    def dwflag(self, key: str) -> Flag[M]:
        """A disable-wins flag."""
        return Flag(self, "dwflag", key, bool)

    def map(self, key: str) -> Map[M]:
        """A map. Fields may have any type except `bcounter` and `pair`."""
        return Map(self, "map", key, dict)

    def pair(self, key: str) -> Pair[M]:
        """A pair of values, each of any type except `bcounter` and `pair`."""
        return Pair(self, "pair", key, dict)


op: Handles[None] = Handles(None)
"""Builds operations for a batch or map update, as in `op.gcounter("visits").increment()`."""
