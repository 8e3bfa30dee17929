"""Read-your-writes: the join of the `dayfly-context` tokens of a client's writes."""

import re
from collections.abc import Iterable
from dataclasses import dataclass

from ._lock import LOCK

# Replicas reject a session token with more writers than this.
WRITERS_MAX = 16
_VERSION = b"\x01"
EMPTY_TOKEN = _VERSION.hex()
_ID_BYTES = 16
# A number up to 250 is one byte. A larger first byte encodes the width of the little-endian number
# that follows.
_WIDTHS = {251: 2, 252: 4, 253: 8}


@dataclass
class _LastWrite:
    number: int
    # The replica that acknowledged it; None for an imported token.
    replica: str | None = None
    # Whether lenient requests no longer wait for it.
    is_waived: bool = False


class Session:
    """Tracks the writes that a replica must have applied before it serves the client.

    Threads, tasks and clients may share a session.
    """

    def __init__(self, token: str | None = None) -> None:
        # The least recently used writer comes first.
        self._writers: dict[bytes, _LastWrite] = {}
        self._opaque: str | None = None
        self.join(token)

    def export(self) -> str:
        """Returns the session token, e.g. for a cookie. Empty before the first write."""
        return self._token()

    def join(self, token: str | None) -> None:
        """Merges an exported session token into this session.

        A token in an unknown format is forwarded to replicas unchanged.
        """
        self._join(token, None)

    def reset(self) -> None:
        """Forgets all writes, so that any replica may serve the next request."""
        with LOCK:
            self._writers, self._opaque = {}, None

    def _join(self, token: str | None, replica: str | None) -> None:
        if not token:
            return
        if not re.fullmatch(r"[!-~]{1,4096}", token):
            raise ValueError("a session token must be a string returned by Session.export()")
        writers = decode(token)
        with LOCK:
            self._opaque = token if writers is None else None
            for writer, number in (writers or {}).items():
                before = self._writers.pop(writer, None)
                last = self._writers[writer] = before if before and before.number >= number else _LastWrite(number)
                if last.number == number and replica:
                    last.replica = replica
            for writer in list(self._writers)[:-WRITERS_MAX]:
                del self._writers[writer]

    def _waive(self, token: str) -> None:
        """Makes lenient requests proceed without these writes. The others still report their loss."""
        with LOCK:
            for writer in self._take_part(token):
                self._writers[writer].is_waived = True

    def _token(self, is_lenient: bool = False) -> str:
        with LOCK:
            numbers = {it: last.number for it, last in self._writers.items() if not (is_lenient and last.is_waived)}
            return self._opaque or (encode(numbers) if numbers else "")

    def _origins(self, token: str) -> dict[str, str | None]:
        """Splits a token by writer, and maps each part to the replica that acknowledged it."""
        writers = decode(token)
        if writers is None:
            return {token: None}
        with LOCK:
            return {encode({it: n}): self._writers.get(it, _LastWrite(n)).replica for it, n in writers.items()}

    def _discard(self, parts: Iterable[str]) -> bool:
        """Stops waiting for these parts of a token. Returns whether the session had any of them."""
        with LOCK:
            before = self.export()
            for part in parts:
                for writer in self._take_part(part):
                    del self._writers[writer]
            return self.export() != before

    def _take_part(self, part: str) -> list[bytes]:
        """Returns the writers whose last write is in `part`. An opaque token is dropped instead."""
        if part == self._opaque:
            self.reset()
        numbers = decode(part) or {}
        return [writer for writer, last in self._writers.items() if numbers.get(writer) == last.number]


def encode(writers: dict[bytes, int]) -> str:
    return (_VERSION + b"".join(writer + _number(number) for writer, number in sorted(writers.items()))).hex()


def _number(number: int) -> bytes:
    if number < min(_WIDTHS):
        return bytes([number])
    mark = next(mark for mark, width in _WIDTHS.items() if number < 256**width)
    return bytes([mark]) + number.to_bytes(_WIDTHS[mark], "little")


def decode(token: str) -> dict[bytes, int] | None:
    """Returns each writer's sequence number, or None unless the token is in canonical form."""
    try:
        rest = bytes.fromhex(token)[len(_VERSION) :]
    except ValueError:
        return None
    writers = {}
    while len(rest) > _ID_BYTES:
        writer, mark, rest = rest[:_ID_BYTES], rest[_ID_BYTES], rest[_ID_BYTES + 1 :]
        width = _WIDTHS.get(mark, 0)
        writers[writer] = int.from_bytes(rest[:width], "little") if width else mark
        rest = rest[width:]
    # Encoding it again checks version, order, length and the form of the numbers at once.
    return writers if len(writers) <= WRITERS_MAX and all(writers.values()) and encode(writers) == token else None
