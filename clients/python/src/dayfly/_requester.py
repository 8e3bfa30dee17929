"""Turns a request and its options into a call, which `_retries.py` then sends."""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Generic, get_args
from urllib.parse import unquote

from ._cluster import Cluster, Request, Success, check_seconds
from ._effects import Plan, T
from ._errors import NotReached, OutcomeUnknown, SessionAhead, Unavailable
from ._failures import unknown_outcome
from ._keys import KEY, RETRY, SEQUENCED
from ._loss import LossDetector
from ._retries import Retries, mark_retry
from ._session import Session
from ._values import Confirmation, Fresh, Reading, RequestOptions, check_fresh, to_json

if TYPE_CHECKING:
    from ._feeds import Feed


@dataclass
class Requester:
    """Sends the requests of one session."""

    cluster: Cluster
    session: Session
    losses: LossDetector
    fresh: Fresh = False
    # Whether requests wait only once for the session's missing writes.
    is_lenient: bool = False
    feeds: "set[Feed]" = field(default_factory=set, init=False, repr=False)

    def with_fresh(self, fresh: Fresh | None) -> "Requester":
        if fresh is None or fresh is self.fresh:
            return self
        check_fresh(fresh)
        return replace(self, fresh=fresh)

    def lenient(self) -> "Requester":
        """Returns a requester with its own session, which waits only once for missing writes.

        A web process serves many visitors. If a server restart loses one visitor's write, the
        requests of the others must not fail.
        """
        return replace(self, session=Session(), is_lenient=True)

    def write(self, request: Request, options: RequestOptions) -> Plan[Success]:
        if unknown := options.keys() - RequestOptions.__annotations__.keys():
            raise TypeError(f"unknown option: {', '.join(sorted(unknown))}")
        request.is_write, request.confirm = True, options.get("confirm")
        if request.confirm not in (None, *get_args(Confirmation)):
            raise ValueError(f"confirm must be one of {', '.join(get_args(Confirmation))}, not {request.confirm!r}")
        if "observed" in options:
            observed = options["observed"]
            context = observed.context if isinstance(observed, Reading) else observed
            if not isinstance(context, str):
                raise ValueError("observed must be a result of read() that has a context; nothing was removed")
            request.headers["dayfly-observed"] = context
        retries = Retries(self, request)
        # A queued write holds no idempotency key, so that all writes of a queue can use one client id.
        yield from retries.await_turn()
        own = self.cluster.keys.take() if self.cluster.idempotency and "idempotency_key" not in options else None
        key = own.text if own else options.get("idempotency_key")
        if key is not None:
            request.headers[KEY] = key
        if not own and request.headers.get(KEY, "").startswith(SEQUENCED):
            # The caller may be retrying a write with the key from an earlier error.
            mark_retry(request)
        try:
            response = yield from retries.run()
            self.session._join(response.headers.get("dayfly-context"), response.headers.get("dayfly-replica"))
        except Exception as error:
            # This includes errors of the caller's token callback, event hooks and transport.
            if request.in_doubt and not isinstance(error, OutcomeUnknown):
                raise unknown_outcome(request, repr(error)) from error
            raise
        finally:
            self._report_write(request)
        if own and RETRY not in request.headers:
            self.cluster.keys.release(own)
        return response

    def _report_write(self, request: Request) -> None:
        for observe, prefix in list(self.cluster.write_observers.items()):
            if prefix in unquote(request.path) or to_json(prefix)[1:-1] in (request.body or ""):
                observe()

    def until(self, path: str, bound: object, timeout: float | None) -> Plan[Success]:
        seconds = self.cluster.deadline if timeout is None else timeout
        check_seconds("timeout", seconds)
        try:
            return (yield from self.send(Request("GET", path, {"until": to_json(bound)}), seconds))
        except Unavailable as error:
            if error.code != "not_yet" or isinstance(error, SessionAhead):
                raise
        raise NotReached(f"the value did not reach {bound!r} within {seconds} s", 503, "not_yet")

    def watch(self, request: Request, convert: Callable[[dict[str, Any]], T]) -> "Watched[T]":
        # A watch waits by design, so it must not hold up other calls.
        return Watched(self, replace(request, claims=None), convert)

    def collect(self, request: Request, name: str) -> Plan[list[Any]]:
        """Returns the array `name` of all pages."""
        items: list[Any] = []
        while True:
            body = (yield from self.send(request)).body
            items += body.get(name, [])
            if not body.get("next"):
                return items
            request.query = {**request.query, "after": body["next"]}

    def send(self, request: Request, poll_seconds: float | None = None) -> Plan[Success]:
        """Tries the URLs in turn until the deadline. With `poll_seconds`, long-polls for that time."""
        retries = Retries(self, request, poll_seconds)
        return (yield from retries.await_turn()) or (yield from retries.run())


@dataclass
class Watched(Generic[T]):
    """A read to watch. A `stream` method returns it in place of a plan."""

    requester: Requester
    request: Request
    convert: Callable[[dict[str, Any]], T]
