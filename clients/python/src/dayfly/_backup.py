"""Imports the lines of an export. The replica checks them, in a dry run that precedes any write."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from ._cluster import Request
from ._drivers import Plan
from ._errors import DayflyError
from ._requester import Requester
from ._values import to_json

# Most batches of this many characters fit in one frame. The others are halved.
_BATCH_LENGTH = 16_384


@dataclass(frozen=True)
class ImportResult:
    """How many items an import restored, and how many it skipped because they had expired."""

    imported: int
    expired: int


@dataclass(frozen=True)
class ImportOptions:
    dry_run: bool
    replace: bool
    prefix: str
    partial: bool


def import_lines(requester: Requester, source: Iterable[str], options: ImportOptions) -> Plan[ImportResult]:
    if isinstance(source, str):
        raise TypeError("import_ takes an iterable of lines, such as an open file, not one string")
    lines = list(source)
    if not all(isinstance(line, str) for line in lines):
        raise TypeError("each line of an export must be a str; open the file in text mode")
    check = _ImportPass(requester, options, dry_run=True)
    result = yield from check.run(lines)
    if options.dry_run:
        return result
    yield from _ImportPass(requester, options).run(check.first)
    return (yield from _ImportPass(requester, options).run(lines))


def to_flag(value: bool | None) -> str | None:
    """Formats a boolean query parameter."""
    return None if value is None else str(value).lower()


@dataclass
class _ImportPass:
    """One reading of the lines."""

    requester: Requester
    options: ImportOptions
    dry_run: bool = False
    imported: int = 0
    expired: int = 0
    position: str = ""
    sent_lines: int = 0
    # What the lines of a dry run would add to the store so far.
    earlier_bytes: int = 0
    # The lines that a dry run has found, and that must be imported before all others.
    first: list[str] = field(default_factory=list)

    def run(self, lines: list[str]) -> Plan[ImportResult]:
        for batch in _batches(lines):
            yield from self._send(batch)
        if self.dry_run:
            # An empty batch marks the end of the file.
            yield from self._send([])
        return ImportResult(self.imported, self.expired)

    def _request(self, batch: list[str]) -> Request:
        query = {
            "dry_run": to_flag(self.dry_run),
            "whole": to_flag(self.dry_run and not self.options.partial),
            "replace": to_flag(self.options.replace),
            "prefix": self.options.prefix,
            "after": self.position,
            "earlier_bytes": str(self.earlier_bytes),
        }
        return Request("POST", "/v1/import", query, body=to_json(batch))

    def _send(self, batch: list[str]) -> Plan[None]:
        request = self._request(batch)
        try:
            response = yield from (self.requester.send(request) if self.dry_run else self.requester.write(request, {}))
        except DayflyError as error:
            if error.status == 413 and len(batch) > 1:
                half = (len(batch) + 1) // 2
                yield from self._send(batch[:half])
                return (yield from self._send(batch[half:]))
            if error.code == "body_too_large":
                raise ValueError(f"line {self.sent_lines + 1} is too long for an export") from error
            raise
        self.imported += response.body["imported"]
        self.expired += response.body["expired"]
        self.position = response.body["next"]
        self.sent_lines += len(batch)
        self.earlier_bytes += response.body.get("bytes", 0)
        self.first += response.body.get("first", [])


def _batches(lines: list[str]) -> Iterator[list[str]]:
    """The batches depend only on the lines, which lets replicas recognize a repeated import."""
    start = length = 0
    for index, line in enumerate(lines):
        if length > 0 and length + len(line) > _BATCH_LENGTH:
            yield lines[start:index]
            start, length = index, 0
        length += len(line) + 1
    if length > 0:
        yield lines[start:]
