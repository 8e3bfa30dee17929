"""Imports the lines of an export. The replica checks them, in a dry run that precedes any write."""

from collections.abc import Iterable
from dataclasses import dataclass, field

from ._cluster import Request
from ._effects import Plan
from ._errors import DayflyError
from ._requester import Requester
from ._values import to_json

# A batch of this many characters with plain values fits in one frame.
_BATCH_LENGTH_MAX = 48 << 10


@dataclass(frozen=True)
class ImportResult:
    """How many items an import restored, and how many it skipped because they had expired."""

    imported: int
    expired: int


@dataclass
class Import:
    requester: Requester
    replace: bool
    prefix: str
    partial: bool
    # The lines that the dry run has found, and that must be imported before all others.
    first: list[str] = field(default_factory=list)

    def run(self, source: Iterable[str], dry_run: bool) -> Plan[ImportResult]:
        if isinstance(source, str):
            raise TypeError("import_ takes an iterable of lines, such as an open file, not one string")
        lines = list(source)
        if not all(isinstance(line, str) for line in lines):
            raise TypeError("each line of an export must be a str; open the file in text mode")
        result = yield from self._send_all(lines, dry_run=True)
        if dry_run:
            return result
        yield from self._send_all(self.first, dry_run=False)
        return (yield from self._send_all(lines, dry_run=False))

    def _send_all(self, lines: list[str], dry_run: bool) -> Plan[ImportResult]:
        """The batches depend only on the lines and the frame size, so replicas recognize a repeated import."""
        flags = {"dry_run": dry_run, "whole": dry_run and not self.partial, "replace": self.replace}
        totals = dict.fromkeys(("imported", "expired", "bytes"), 0)
        start, length, after = 0, _BATCH_LENGTH_MAX, ""
        # In a dry run, an empty batch marks the end of the file.
        while start < len(lines) + dry_run:
            batch = _batch(lines, start, length)
            query: dict[str, str | int] = {
                **flags,
                "prefix": self.prefix,
                "after": after,
                "earlier_bytes": totals["bytes"],
            }
            request = Request("POST", "/v1/import", query, body=to_json(batch))
            sending = self.requester.send(request) if dry_run else self.requester.write(request, {})
            try:
                body = (yield from sending).body
            except DayflyError as error:
                if error.status == 413 and len(batch) > 1:
                    length //= 2
                    continue
                if error.code == "body_too_large":
                    raise ValueError(f"line {start + 1} is too long for an export") from error
                raise
            totals = {name: total + body.get(name, 0) for name, total in totals.items()}
            start, after = start + max(len(batch), 1), body["next"]
            length = min(length + length // 16 + 1, _BATCH_LENGTH_MAX)
            self.first += body.get("first", [])
        return ImportResult(totals["imported"], totals["expired"])


def _batch(lines: list[str], start: int, length: int) -> list[str]:
    """Returns the lines from `start` that fit in `length`, or one longer line."""
    end = start
    while end < len(lines) and (length := length - len(lines[end]) - 1) >= 0:
        end += 1
    return lines[start : max(end, start + 1)]
