"""Handles for views and triggers."""

from collections.abc import Iterable, Mapping
from typing import Any

from ._cluster import Request
from ._effects import Plan
from ._handles import Handle, segment
from ._methods import Bound, M, call, stream
from ._requester import Watched
from ._values import Fresh, Operation, TriggerInfo, as_batch, to_json, to_trigger

_Object = Mapping[str, Any]


class _Defined(Bound[M]):
    _list: str

    def __init__(self, owner: Bound[M], name: str) -> None:
        self.name, self._mode, self._requester = name, owner._mode, owner._requester
        self._path = f"/v1/{self._list}/{segment(name)}"

    def __repr__(self) -> str:
        return f"<dayfly {type(self).__name__.lower()} {self.name!r}>"

    @call
    def delete(self) -> Plan[None]:
        """Deletes the definition, if there is one."""
        yield from self._requester.write(Request("DELETE", self._path), {})

    def _define(self, definition: _Object) -> Plan[None]:
        yield from self._requester.write(Request("PUT", self._path, body=to_json(definition)), {})


class View(_Defined[M]):
    """A view handle. The value is a list of rows or a number.

    Reads wait while the view is backfilling, and raise `Refused` if it is not defined.
    """

    _list = "views"

    @call
    def define(self, query: _Object) -> Plan[None]:
        """Creates or replaces the view. `query` is `{"from": source, "steps": [step, …]}`."""
        return self._define(query)

    @call
    def get(self, *, fresh: Fresh | None = None) -> Plan[Any]:
        """Returns the view's current value."""
        return (yield from self._fetch(fresh, Request("GET", self._path)))["value"]

    @call
    def until(self, bound: float | str | list[Any], *, timeout: float | None = None) -> Plan[Any]:
        """Waits until the value reaches a number or string, or contains the given rows.

        Raises `NotReached` on timeout.
        """
        return (yield from self._requester.until(self._path, bound, timeout)).body["value"]

    @stream
    def watch(self) -> Watched[Any]:
        """Yields the current value, then the new value after each change."""
        return self._requester.watch(Request("GET", self._path), lambda body: body["value"])


class Trigger(_Defined[M]):
    """A trigger handle. It fires once per definition, when a key or view reaches a bound."""

    _list = "triggers"

    @call
    def define(
        self,
        when: Handle[Any, Any] | View[Any],
        until: Any,
        *,
        write: Iterable[Operation[Any]] | None = None,
        call: _Object | None = None,
        invoke: _Object | None = None,
    ) -> Plan[None]:
        """Creates or replaces the trigger.

        Pass exactly one action: `write` (operations built with `dayfly.op`), `call` (`{"url": …}`)
        or `invoke` (`{"function": ARN}`).
        """
        if not isinstance(when, Handle | View):
            raise TypeError("`when` must be the handle of a key or view")
        actions = {"write": None if write is None else as_batch(write), "call": call, "invoke": invoke}
        given = {name: action for name, action in actions.items() if action is not None}
        if len(given) != 1:
            raise TypeError("pass exactly one of write, call and invoke")
        source = {"view": when.name} if isinstance(when, View) else {"type": when.type, "key": when.key}
        return self._define({"when": {**source, "until": until}, **given})

    @call
    def get(self) -> Plan[TriggerInfo]:
        """Returns the trigger's state and definition. Raises `Refused` if it is not defined."""
        return to_trigger((yield from self._requester.send(Request("GET", self._path))).body)
