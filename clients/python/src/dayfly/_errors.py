"""Exception types. Each one indicates whether a write may have been applied."""

from collections.abc import Iterator
from contextlib import contextmanager


class DayflyError(Exception):
    """Base class for failed calls.

    `status` and `code` come from the HTTP API's error response, or are None if there was none.
    """

    def __init__(self, message: str, status: int | None = None, code: str | None = None) -> None:
        super().__init__(message)
        self.status = status
        self.code = code


class Refused(DayflyError):
    """The request was rejected. Nothing was applied."""


class Unavailable(DayflyError):
    """No replica served the request before the deadline. Nothing was applied."""


class SessionAhead(Unavailable):
    """The replicas lack writes of this session, which may still arrive. Nothing was applied."""


class SessionLost(SessionAhead):
    """Earlier writes of this session appear to be lost. Nothing was applied.

    The session no longer waits for those writes, so the call can be repeated at once.
    """


class NotReached(DayflyError, TimeoutError):
    """The value did not reach the bound of `until` in time."""


class OutcomeUnknown(DayflyError):
    """The write may or may not have been applied.

    It is safe to retry with this error's `idempotency_key`, unless that is None.
    """

    idempotency_key: str | None = None


@contextmanager
def ignoring(*codes: str) -> Iterator[None]:
    """Leaves the block, and goes on, if a call fails with one of these codes."""
    try:
        yield
    except DayflyError as error:
        if error.code not in codes:
            raise
