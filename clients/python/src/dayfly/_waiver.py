"""Decides whether a lenient call proceeds without session writes that no replica has.

The JavaScript client has the same rules in `waiver.js`.
"""

import time
from dataclasses import dataclass, field

from ._effects import Plan
from ._loss import LossDetector

# The time that a call needs to wait a second for the writes, and then to repeat its request.
_WAIT_AND_RETRY_SECONDS = 1.2


@dataclass
class Waiver:
    """The evidence from one round of attempts, one at each URL."""

    # The first token that a replica rejected. Later writes have not been waited for.
    token: str = ""
    # The indexes of the URLs that responded `not_yet`.
    lagging: list[int] = field(default_factory=list)
    attempts: int = 0
    # Whether a replica had a second to receive the token's writes.
    has_waited: bool = False

    def record(self, index: int, token: str, code: str | None, has_waited: bool) -> None:
        self.attempts += 1
        if code == "not_yet":
            self.token = self.token or token
            self.lagging.append(index)
            self.has_waited |= has_waited

    def fits_in(self, seconds: float) -> bool:
        return self.has_waited or seconds > _WAIT_AND_RETRY_SECONDS

    def is_justified(self, losses: LossDetector, end: float) -> Plan[bool]:
        """Returns whether all lagging replicas still lack the writes after one wait of a second."""
        for index in self.lagging:
            limit = max(end - time.monotonic(), 0.001)
            failure = yield from losses.probe(index, self.token, limit, wait=0 if self.has_waited else 1)
            if failure is None or failure.code != "not_yet":
                return False
            self.has_waited = True
        return bool(self.lagging)
