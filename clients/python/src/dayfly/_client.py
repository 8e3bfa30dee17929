"""The client classes, and the calls that involve more than one key."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from datetime import timedelta
from operator import itemgetter
from typing import TYPE_CHECKING, Any

import httpx

from ._backup import Import, ImportResult
from ._claims import KeyName, listing, reading, writing
from ._cluster import Cluster, Request, Settings, read_request
from ._collections import KeyInfo, Order, Standing, to_key_info, to_standing
from ._definitions import Trigger, View
from ._drivers import Asyncio, Blocking
from ._effects import Emit, Gather, GatheredCall, Plan, StreamPlan, T
from ._handles import Handle, Handles, segment
from ._limiter import Algorithm, Limiter
from ._loss import LossDetector
from ._methods import M, call, stream
from ._pages import read_pages
from ._pools import Pools
from ._requester import Requester, Watched
from ._session import Session
from ._values import (
    Fresh,
    Item,
    Member,
    Operation,
    Page,
    Reading,
    RequestOptions,
    TriggerInfo,
    ViewInfo,
    as_batch,
    to_item,
    to_json,
    to_page,
    to_seconds,
    to_trigger,
)

if TYPE_CHECKING:
    from typing_extensions import Self, Unpack

DEFAULT_URL = "http://127.0.0.1:8080"


class _Database(Handles[M]):
    def __init__(self, mode: M, cluster: Cluster) -> None:
        super().__init__(mode)
        self._requester = Requester(cluster, Session(), LossDetector(cluster), cluster.fresh)
        self._owns_http = True

    @property
    def session(self) -> Session:
        """The session that tracks this client's writes, so that it reads them at any replica."""
        return self._requester.session

    def with_session(self, session: Session | str | None = None) -> Self:
        """Returns a client with a new, shared or exported session.

        It shares this client's connections and does not need to be closed.
        """
        other = copy.copy(self)
        session = session if isinstance(session, Session) else Session(session)
        other._requester, other._owns_http = replace(self._requester, session=session), False
        return other

    def view(self, name: str) -> View[M]:
        """Returns a handle for a view."""
        return View(self, name)

    def trigger(self, name: str) -> Trigger[M]:
        """Returns a handle for a trigger."""
        return Trigger(self, name)

    def limiter(
        self, name: str, *, limit: int, window: float | timedelta, algorithm: Algorithm = "fixed"
    ) -> Limiter[M]:
        """Returns a rate limiter that allows each id `limit` hits in `window` seconds.

        A fixed window starts with the first hit, and a sliding one always ends now. The hits are
        counted in the key `NAME/ID`.
        """
        return Limiter(self, name, limit, to_seconds(window), algorithm)

    @call
    def batch(self, operations: Iterable[Operation[Any]], **options: Unpack[RequestOptions]) -> Plan[None]:
        """Applies operations built with `dayfly.op` atomically: all or none."""
        operations = list(operations)
        if parts := as_batch(operations):
            request = Request("POST", "/v1/batch", body=to_json(parts), claims=writing(operations))
            yield from self._requester.write(request, options)

    @call
    def gather(
        self, calls: Iterable[Operation[Any] | Handle[Any, Any]], *, return_exceptions: bool = False
    ) -> Plan[list[Any]]:
        """Makes calls in as few requests as possible, and returns their results.

        An operation built with `dayfly.op` is applied, and a handle is read. Calls on one key
        keep their order, and all calls are made even if some fail. The first error is then raised,
        unless `return_exceptions` puts each error in the place of its result.
        """
        results: list[Any] = yield Gather(self.session, [self._gathered(it) for it in calls])
        for result in results:
            if isinstance(result, Exception) and not return_exceptions:
                raise result
        return results

    def _gathered(self, call: Operation[Any] | Handle[Any, Any]) -> GatheredCall:
        if not isinstance(call, Operation | Handle):
            raise TypeError('expected handles, or operations such as dayfly.op.gcounter("visits").increment()')
        handle: Handle[Any, Any] = getattr(self, call.type)(call.key)
        if isinstance(call, Operation):
            return GatheredCall(handle._apply(call), writing([call]))
        return GatheredCall(handle._get(None), handle._read_claims())

    @call
    def read(self, handles: Iterable[Handle[Any, Any]], *, fresh: Fresh | None = None) -> Plan[Reading[list[Any]]]:
        """Reads 1 to 1,000 keys from one snapshot.

        Values are in the order of `handles`. The result's `exists` is true if all keys exist.
        """
        handles = list(handles)
        names = [KeyName(handle.type, handle.key) for handle in handles]
        response = yield from self._reader(fresh).send(read_request(names, claims=reading(names)))
        items = response.body["values"]
        values = [handle._value(item) for handle, item in zip(handles, items, strict=True)]
        return Reading(values, all("value" in item for item in items), response.headers.get("dayfly-context"))

    @stream
    def items(
        self, prefix: str = "", *, type: str | None = None, page_size: int = 1000, fresh: Fresh | None = None
    ) -> StreamPlan[Item]:
        """Yields all keys with this prefix and their values, fetching pages as needed."""
        return self._pages(fresh, _listing(prefix, type, limit=page_size), "values", to_item)

    @stream
    def keys(
        self, prefix: str = "", *, page_size: int = 1000, fresh: Fresh | None = None
    ) -> StreamPlan[tuple[str, str]]:
        """Yields the name and type of each key with this prefix."""
        request = _listing(prefix, None, "/v1/keys", limit=page_size)
        return self._pages(fresh, request, "keys", itemgetter("key", "type"))

    @stream
    def key_details(self, prefix: str = "", *, page_size: int = 100, fresh: Fresh | None = None) -> StreamPlan[KeyInfo]:
        """Yields each key with this prefix, with its memory use, size and deadline."""
        request = _listing(prefix, None, "/v1/keys", limit=page_size, details="true")
        return self._pages(fresh, request, "keys", to_key_info)

    @call
    def page(
        self,
        prefix: str = "",
        *,
        type: str | None = None,
        after: str | None = None,
        limit: int = 100,
        fresh: Fresh | None = None,
    ) -> Plan[Page]:
        """Returns one page of `items`."""
        return to_page((yield from self._list(fresh, _listing(prefix, type, after=after, limit=limit))))

    @call
    def top(
        self,
        count: int,
        prefix: str = "",
        *,
        type: str | None = None,
        order: Order | None = None,
        fresh: Fresh | None = None,
    ) -> Plan[list[Item]]:
        """Returns the `count` keys with the largest numeric values, or the smallest with "asc"."""
        return to_page((yield from self._fetch(fresh, _listing(prefix, type, top=count, order=order)))).items

    @call
    def rank(
        self,
        key: str,
        prefix: str = "",
        *,
        type: str | None = None,
        order: Order | None = None,
        fresh: Fresh | None = None,
    ) -> Plan[Standing | None]:
        """Returns the key's position in the order of `top`, or None if it is not a number."""
        return to_standing((yield from self._fetch(fresh, _listing(prefix, type, rank=key, order=order))))

    @stream
    def watch_top(
        self, count: int, prefix: str = "", *, type: str | None = None, order: Order | None = None
    ) -> Watched[list[Item]]:
        """Yields the result of `top`, immediately and after each change."""
        return self._requester.watch(_listing(prefix, type, top=count, order=order), lambda body: to_page(body).items)

    @stream
    def watch_rank(
        self, key: str, prefix: str = "", *, type: str | None = None, order: Order | None = None
    ) -> Watched[Standing | None]:
        """Yields the result of `rank`, immediately and after each change."""
        return self._requester.watch(_listing(prefix, type, rank=key, order=order), to_standing)

    @call
    def count(self, prefix: str = "", *, type: str | None = None, fresh: Fresh | None = None) -> Plan[int]:
        """Returns the number of keys with this prefix."""
        return int((yield from self._fetch(fresh, _listing(prefix, type, count="true")))["count"])

    @stream
    def watch_prefix(self, prefix: str, *, type: str | None = None, limit: int = 1000) -> Watched[Page]:
        """Yields the first page of keys with this prefix, immediately and after each change."""
        return self._requester.watch(_listing(prefix, type, limit=limit), to_page)

    @stream
    def views(self, *, page_size: int = 100) -> StreamPlan[ViewInfo]:
        """Yields all views, sorted by name."""
        request = Request("GET", "/v1/views", {"limit": page_size})
        return self._pages(
            False, request, "views", lambda view: ViewInfo(view["view"], view["definition"], view["bytes"])
        )

    @stream
    def triggers(self, *, page_size: int = 100) -> StreamPlan[TriggerInfo]:
        """Yields all triggers, sorted by name."""
        return self._pages(False, Request("GET", "/v1/triggers", {"limit": page_size}), "triggers", to_trigger)

    @stream
    def export(self, prefix: str = "", *, definitions: bool | None = None) -> StreamPlan[str]:
        """Yields the lines of an export, without line endings.

        Views and triggers (`definitions`) are included by default only if there is no prefix.
        """
        request = Request("GET", "/v1/export", {"prefix": prefix, "definitions": definitions})
        return self._pages(False, request, "lines", str)

    @call
    def import_(
        self,
        lines: Iterable[str],
        *,
        dry_run: bool = False,
        replace: bool = False,
        prefix: str = "",
        partial: bool = False,
    ) -> Plan[ImportResult]:
        """Checks the lines of an export, and then sets each item to its exported state.

        The options are those of `dayfly import`. After an error, the call is safe to repeat.
        """
        return Import(self._requester, replace, prefix, partial).run(lines, dry_run)

    @call
    def save(self) -> Plan[list[str]]:
        """Makes one server save its data, including this session's writes. Returns the saved replicas' names."""
        return list((yield from self._requester.send(Request("POST", "/v1/save"))).body["saved"])

    @stream
    def members(self) -> StreamPlan[Member]:
        """Yields the cluster's members, sorted by name."""
        return self.with_session()._pages(False, Request("GET", "/v1/members"), "members", lambda member: member)

    @stream
    def watch_members(self) -> Watched[list[Member]]:
        """Yields the member list (up to 10,000 members), immediately and after each change."""
        request = Request("GET", "/v1/members", {"limit": 10_000})
        return self.with_session()._requester.watch(request, lambda body: body["members"])

    @call
    def status(self) -> Plan[dict[str, Any]]:
        """Returns the status of one replica, without waiting for the session's writes."""
        return (yield from self.with_session()._requester.send(Request("GET", "/v1/status"))).body

    def _list(self, fresh: Fresh | None, request: Request) -> Plan[dict[str, Any]]:
        """Returns one page of a listing, separately fetching values that are too large for it."""
        body = yield from self._fetch(fresh, request)
        for item in body.get("values", []):
            if item.get("too_large"):
                path = f"/v1/data/{item['type']}/{segment(item['key'])}"
                item["value"] = (yield from read_pages(self._reader(fresh), path)).body.get("value")
        return body

    def _pages(self, fresh: Fresh | None, request: Request, name: str, convert: Callable[[Any], T]) -> StreamPlan[T]:
        while True:
            body = yield from self._list(fresh, request)
            yield Emit(map(convert, body[name]))
            if not body.get("next"):
                return
            request.query = {**request.query, "after": body["next"]}


def _listing(prefix: str, type: str | None, path: str = "/v1/data", /, **more: str | int | None) -> Request:
    return Request("GET", path, {"prefix": prefix, "type": type, **more}, claims=listing(prefix, type))


class Client(_Database[Blocking]):
    """A blocking client for the replicas at these URLs. The README lists the settings.

    Threads may share it, and it may be used on both sides of a `fork`.
    """

    def __init__(
        self,
        urls: str | Sequence[str] = DEFAULT_URL,
        *,
        http: httpx.Client | Callable[[], httpx.Client] | None = None,
        **settings: Unpack[Settings],
    ) -> None:
        super().__init__(Blocking(Pools(http, httpx.Client)), Cluster.configured(urls, settings))

    def close(self) -> None:
        """Closes the connections of this process, unless `http` was the caller's client."""
        if self._owns_http:
            self._mode.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncClient(_Database[Asyncio]):
    """The asyncio version of `Client`. Await calls; use `async for` on watches and listings.

    It may be used in several event loops, one after the other or in different threads.
    """

    def __init__(
        self,
        urls: str | Sequence[str] = DEFAULT_URL,
        *,
        http: httpx.AsyncClient | Callable[[], httpx.AsyncClient] | None = None,
        **settings: Unpack[Settings],
    ) -> None:
        super().__init__(Asyncio(Pools(http, httpx.AsyncClient)), Cluster.configured(urls, settings))

    async def aclose(self) -> None:
        """Closes the connections of this event loop, unless `http` was the caller's client.

        Connections of other event loops are closed when those loops shut down.
        """
        if self._owns_http:
            await self._mode.aclose()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()


def check_integration(client: object, prefix: object) -> None:
    """Checks the arguments that the framework integrations have in common."""
    if not isinstance(client, Client):
        raise TypeError(f"expected a dayfly.Client, also in async code, not {type(client).__name__}")
    check_prefix(prefix)


def check_prefix(prefix: object) -> None:
    """Rejects an empty prefix, with which an integration would treat all keys as its own."""
    if not (isinstance(prefix, str) and prefix):
        raise ValueError(f"prefix must be a non-empty str, not {prefix!r}")
