"""Decorators that make a method blocking or awaitable, depending on its owner's mode.

They apply both at run time and for type checkers.
"""

from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from functools import wraps
from typing import Any, Concatenate, Generic, Literal, ParamSpec, Protocol, TypeVar, overload

from ._cluster import Request
from ._drivers import Asyncio, Blocking
from ._effects import Plan, StreamPlan, T
from ._requester import Requester, Watched
from ._values import Fresh, Operation
from ._watches import AsyncWatch, BlockingWatch

P = ParamSpec("P")
Default = TypeVar("Default", covariant=True)
Full = TypeVar("Full", covariant=True)
Minimal = TypeVar("Minimal", covariant=True)
# None is the mode of `dayfly.op`, which only describes writes.
M = TypeVar("M", bound=Blocking | Asyncio | None)


class Bound(Generic[M]):
    _mode: M
    _requester: Requester

    def _reader(self, fresh: Fresh | None) -> Requester:
        """Returns the requester for a read. None stands for the client's setting."""
        return self._requester.with_fresh(fresh)

    def _fetch(self, fresh: Fresh | None, request: Request) -> Plan[dict[str, Any]]:
        """Returns the body of a read's response."""
        return (yield from self._reader(fresh).send(request)).body


class _Method:
    def _define(self, function: Callable[..., Any], perform: Callable[[Any, Any], Any]) -> None:
        """`perform` gets the owner, and what the function has returned."""
        self._method = wraps(function)(lambda it, /, *args, **kwargs: perform(it, function(it, *args, **kwargs)))


def _driver(owner: Bound[Any]) -> Any:
    if owner._mode is None:
        raise TypeError("dayfly.op only describes writes; read through a client")
    return owner._mode


class call(_Method, Generic[P, T]):
    """A method with one result."""

    def __init__(self, function: Callable[Concatenate[Any, P], Plan[T]]) -> None:
        self._define(function, lambda owner, plan: _driver(owner).run(plan))

    @overload
    def __get__(self, owner: Bound[Blocking], _: object) -> Callable[P, T]: ...
    @overload
    def __get__(self, owner: Bound[Asyncio], _: object) -> Callable[P, Coroutine[Any, Any, T]]: ...
    def __get__(self, owner: Any, _: Any) -> Any:
        return self._method.__get__(owner, _)


class stream(_Method, Generic[P, T]):
    """A method whose results are iterated over."""

    def __init__(self, function: Callable[Concatenate[Any, P], StreamPlan[T] | Watched[T]]) -> None:
        self._define(function, lambda owner, plan: _iterate(_driver(owner), plan))

    @overload
    def __get__(self, owner: Bound[Blocking], _: object) -> Callable[P, Generator[T, None, None]]: ...
    @overload
    def __get__(self, owner: Bound[Asyncio], _: object) -> Callable[P, AsyncGenerator[T, None]]: ...
    def __get__(self, owner: Any, _: Any) -> Any:
        return self._method.__get__(owner, _)


def _iterate(driver: Blocking | Asyncio, source: StreamPlan[T] | Watched[T]) -> object:
    if not isinstance(source, Watched):
        return driver.iterate(source)
    return BlockingWatch(driver, source) if isinstance(driver, Blocking) else AsyncWatch(driver, source)


class BoundWrite(Protocol[P, Default, Full, Minimal]):
    """A write of a client. It returns None with `minimal=True`, and the new value with `minimal=False`."""

    @overload
    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Default: ...
    @overload
    def __call__(self, *args: Any, minimal: Literal[True], **kwargs: Any) -> Minimal: ...
    @overload
    def __call__(self, *args: Any, minimal: Literal[False], **kwargs: Any) -> Full: ...
    @overload
    def __call__(self, *args: Any, minimal: bool, **kwargs: Any) -> Full | Minimal: ...


class _Write(_Method, Generic[P, T, Default]):
    """A handle method that builds an operation. A handle bound to a client also applies it."""

    def __init__(self, function: Callable[Concatenate[Any, P], Operation[T]]) -> None:
        self._define(function, lambda owner, made: owner._mode.run(owner._apply(made)) if owner._mode else made)

    @overload
    def __get__(self, owner: Bound[Blocking], _: object) -> BoundWrite[P, Default, T, None]: ...
    @overload
    def __get__(
        self, owner: Bound[Asyncio], _: object
    ) -> BoundWrite[P, Coroutine[Any, Any, Default], Coroutine[Any, Any, T], Coroutine[Any, Any, None]]: ...
    @overload
    def __get__(self, owner: Bound[None], _: object) -> Callable[P, Operation[Any]]: ...
    def __get__(self, owner: Any, _: Any) -> Any:
        return self._method.__get__(owner, _)


class write(_Write[P, T, T]):
    """A write that returns its result by default."""


class collection_write(_Write[P, T, None]):
    """A write to a set, map or pair, which returns None by default."""
