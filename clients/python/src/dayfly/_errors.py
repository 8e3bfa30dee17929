"""Errors. Each says what became of a write."""


class DayflyError(Exception):
    """A failed call. `status` and `code` are those of the HTTP API, or None if no such answer came."""

    def __init__(self, message: str, status: int | None = None, code: str | None = None) -> None:
        super().__init__(message)
        self.status = status
        self.code = code


class Refused(DayflyError):
    """The request was refused. Nothing was applied."""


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
    """The write may have been applied. It is safe to repeat with this `idempotency_key`, unless that is None."""

    idempotency_key: str | None = None
