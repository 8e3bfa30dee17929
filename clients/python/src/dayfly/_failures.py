"""Builds the error of a call from the failures of its attempts."""

import re

from ._cluster import Failure, Request
from ._errors import DayflyError, OutcomeUnknown, Refused, SessionAhead, SessionLost, Unavailable
from ._keys import KEY

_LOST = "earlier writes of this session appear to be lost, and the session no longer waits for them"


def unknown_outcome(request: Request, cause: str, status: int | None = None, code: str | None = None) -> OutcomeUnknown:
    error = OutcomeUnknown(f"the write may or may not have been applied ({cause})", status, code)
    error.idempotency_key = request.headers.get(KEY)
    return error


def session_lost(request: Request) -> DayflyError:
    if request.in_doubt:
        return unknown_outcome(request, _LOST, 503, "session_lost")
    return SessionLost(f"{_LOST}; this call was not applied and can be repeated", 503, "session_lost")


def final_error(request: Request, failures: dict[str, Failure], has_session: bool, is_ahead: bool) -> DayflyError:
    """`failures` has the latest failure of each URL, the most recent one last."""
    chief = max(reversed(failures.values()), key=_informativeness)
    details = "; ".join(f"{url}: {failure.message}" for url, failure in failures.items())
    # A rejection does not rule out that an earlier attempt without a response was applied.
    if request.in_doubt:
        # What a rejected retry says about itself is not true of the call.
        details = re.sub("(;|, so) nothing was applied", "", details)
        return unknown_outcome(request, details, chief.status, chief.code)
    if not chief.is_transient:
        hint = "; client.session.reset() clears a bad session" if has_session and chief.code == "bad_context" else ""
        return Refused(chief.message + hint, chief.status, chief.code)
    if has_session and is_ahead and chief.code == "not_yet":
        hint = "try again, or call client.session.reset() to stop waiting for them"
        return SessionAhead(f"no replica has this session's writes yet: {hint} ({details})", chief.status, chief.code)
    return Unavailable(f"no replica served the request in time ({details})", chief.status, chief.code)


def _informativeness(failure: Failure) -> tuple[bool, bool]:
    return failure.code == "not_yet", failure.status is not None
