"""Decides whether writes that a session waits for are delayed or lost.

A replica responds `not_yet` in both cases, so the client surveys all its URLs.
docs/reference/clients.md has the rules, and the JavaScript client has the same ones in `loss.js`.
"""

import re
import time
from dataclasses import dataclass, field
from enum import Enum, auto
from urllib.parse import quote

from ._cluster import Cluster, Failure, Request, Success
from ._effects import Plan
from ._lock import LOCK
from ._session import EMPTY_TOKEN, Session

# Even a clear loss must be seen in two surveys this far apart, since frames may be in transit.
_CONFIRM_SECONDS = 1
_SURVEY_EVERY_SECONDS = 0.5
# A frozen replica must not use up the deadline of the call that runs the survey.
_SURVEY_TIMEOUT_SECONDS = 2
_SUSPICIONS_MAX = 1024
# Maximum number of members to probe by name. With more candidates, the loss timeout decides.
_MEMBER_PROBES_MAX = 64


class Finding(Enum):
    PRESENT = auto()  # The replica has the session's writes, so `not_yet` had another cause.
    MISSING = auto()  # They may still arrive.
    LOST = auto()  # They were removed from the session, and this call must report it.
    UNKNOWN = auto()


@dataclass
class _Suspicion:
    """The evidence about one session token. It outlives a call, whose deadline may be short."""

    # The parts of the token that no replica was seen to have, each with the replicas that lack it.
    missing: dict[str, set[str | None]]
    # When a replica that is up to date first lacked them.
    since: float | None = None
    next_survey: float = 0
    is_reported: bool = False


@dataclass
class _Survey:
    # The parts that some replica has, and the pairs of a part and a replica that lacks it.
    found: set[str] = field(default_factory=set)
    lacking: list[tuple[str, str | None]] = field(default_factory=list)
    # The index of a URL whose replica is up to date.
    witness: int | None = None
    # Some replica is bootstrapping, in a repair, or disconnected from the broker.
    is_behind: bool = False
    # Some replica did not respond, or does not say whether it is connected.
    is_partial: bool = False


class LossDetector:
    """Shared by all sessions of a client, so that a session may last for one call only."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._suspicions: dict[str, _Suspicion] = {}

    def dismiss(self, token: str) -> None:
        """Records that a replica has all writes of the token."""
        with LOCK:
            self._suspicions.pop(token, None)

    def probe(
        self, index: int, token: str, limit: float, base: str | None = None, wait: int = 0
    ) -> Plan[Failure | None]:
        """Returns None if the replica has the writes of the token."""
        # Any access token may read this path, and `if-none-match` avoids transferring the document.
        request = Request("GET", "/v1/openapi.json", headers={"dayfly-after": token, "if-none-match": "*"}, base=base)
        outcome = yield from self._cluster.attempt(index, request, {"prefer": f"wait={wait}"} if wait else {}, limit)
        return None if isinstance(outcome, Success) else outcome

    def check(self, session: Session, token: str, index: int, end: float) -> Plan[Finding]:
        """Finds out why a replica responded `not_yet` to this token. Stops at the time `end`."""
        failure = yield from self.probe(index, token, _until(end, self._cluster.timeout))
        if failure is None:
            self.dismiss(token)
            return Finding.PRESENT
        if failure.code != "not_yet":
            return Finding.UNKNOWN
        if (loss_timeout := self._cluster.loss_timeout) is None:
            return Finding.MISSING
        origins = session._origins(token)
        with LOCK:
            suspicion = self._suspicions.setdefault(token, _Suspicion({part: set() for part in origins}))
            if len(self._suspicions) > _SUSPICIONS_MAX:
                del self._suspicions[next(iter(self._suspicions))]
            if suspicion.is_reported:
                # The token came back, for example in a cookie that was not replaced.
                session._discard(suspicion.missing)
                return Finding.MISSING
            if time.monotonic() < suspicion.next_survey:
                return Finding.MISSING
            suspicion.next_survey = time.monotonic() + _SURVEY_EVERY_SECONDS
            parts = list(suspicion.missing)

        began = time.monotonic()
        survey = yield from self._survey(parts, end)
        with LOCK:
            missing = {part: set(names) for part, names in suspicion.missing.items() if part not in survey.found}
            for part, name in survey.lacking:
                missing.get(part, set()).add(name)
            suspicion.missing = missing
            if not missing:
                self.dismiss(token)
                return Finding.MISSING
            if survey.witness is None:
                if survey.is_behind:
                    suspicion.since = None
                return Finding.MISSING
            if suspicion.since is None:
                suspicion.since = began
            waited = began - suspicion.since

        if waited < loss_timeout:
            if waited < _CONFIRM_SECONDS or survey.is_behind or survey.is_partial:
                return Finding.MISSING
            if (yield from self._may_be_elsewhere(survey.witness, missing, origins, end)):
                return Finding.MISSING
        with LOCK:
            if suspicion.is_reported or self._suspicions.get(token) is not suspicion:
                return Finding.MISSING
            suspicion.is_reported = session._discard(missing)
            return Finding.LOST if suspicion.is_reported else Finding.MISSING

    def _survey(self, parts: list[str], end: float) -> Plan[_Survey]:
        survey = _Survey()
        for index in range(len(self._cluster.urls)):
            if survey.found.issuperset(parts):
                break
            if not (yield from self._is_up_to_date(index, survey, end)):
                continue
            for part in (part for part in parts if part not in survey.found):
                failure = yield from self.probe(index, part, self._limit(end))
                if failure is None:
                    survey.found.add(part)
                elif failure.is_lacking:
                    survey.lacking.append((part, failure.headers.get("dayfly-replica")))
                else:
                    survey.is_partial = True
                    break
            else:
                survey.witness = index
        return survey

    def _is_up_to_date(self, index: int, survey: _Survey, end: float) -> Plan[bool]:
        """Returns whether the replica shows no sign of lag, and records any in the survey."""
        # Only a replica that is bootstrapping or in a repair fails to satisfy the empty token.
        if failure := (yield from self.probe(index, EMPTY_TOKEN, self._limit(end))):
            survey.is_behind |= failure.code == "not_yet" or failure.headers.get("dayfly-complete") == "false"
            survey.is_partial |= not failure.is_down
            return False
        request = Request("GET", "/readyz", base=self._root(index))
        ready = yield from self._cluster.attempt(index, request, {}, self._limit(end))
        if isinstance(ready, Success) or ready.status == 200 or ready.code == "not_stored":
            return True
        if ready.status == 503:
            survey.is_behind = True
            return False
        # Readiness is unknown: the request failed, or the host has no `/readyz` (Lambda, Spin). Any
        # HTTP response counts as up to date, since the probe above found no lag.
        survey.is_partial = True
        return ready.status is not None

    def _may_be_elsewhere(
        self, witness: int, missing: dict[str, set[str | None]], origins: dict[str, str | None], end: float
    ) -> Plan[bool]:
        """Returns whether a member that the survey did not reach may have a missing write."""
        request = Request("GET", "/v1/members", {"limit": 10_000})
        outcome = yield from self._cluster.attempt(witness, request, {}, self._limit(end))
        if isinstance(outcome, Failure):
            # The list needs the admin right. Without it, only the acknowledging replica counts.
            return any(origins[part] is None or origins[part] not in names for part, names in missing.items())
        candidates = [
            (member["name"], part)
            for part, names in missing.items()
            for member in outcome.body.get("members", [])
            if member["state"] != "gone" and member["name"] not in names
            if origins[part] in (None, member["name"]) or (member["state"], member.get("agrees")) == ("awake", False)
        ]
        if len(candidates) > _MEMBER_PROBES_MAX:
            return True
        for name, part in candidates:
            # Only `dayfly up` routes to other replicas by name.
            base = f"{self._root(witness)}/replicas/{quote(name, safe='')}"
            failure = yield from self.probe(witness, part, self._limit(end), base)
            if not (failure and failure.is_lacking and failure.headers.get("dayfly-replica") == name):
                return True
        return False

    def _root(self, index: int) -> str:
        """The URL of the server, even if the client addresses one replica of `dayfly up`."""
        return re.sub(r"/replicas/[^/]+$", "", self._cluster.urls[index])

    def _limit(self, end: float) -> float:
        return _until(end, min(self._cluster.timeout, _SURVEY_TIMEOUT_SECONDS))


def _until(end: float, limit: float) -> float:
    return max(min(end - time.monotonic(), limit), 0.001)
