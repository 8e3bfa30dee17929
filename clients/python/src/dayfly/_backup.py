"""Sends the lines of an export to a cluster in batches."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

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


def import_lines(requester: Requester, lines: Iterable[str], dry_run: bool) -> Plan[ImportResult]:
    if isinstance(lines, str):
        raise TypeError("import_ takes an iterable of lines, such as an open file, not one string")
    imported = expired = 0
    # A dry run must fit in the store as a whole. Earlier servers neither report nor accept a size.
    earlier_bytes = 0
    for batch in _batches(lines):
        pending = [batch]
        while pending:
            part = pending.pop()
            query = {"dry_run": to_flag(dry_run), "earlier_bytes": earlier_bytes or None}
            request = Request("POST", "/v1/import", query, body=to_json(part))
            try:
                response = yield from (requester.send(request) if dry_run else requester.write(request, {}))
            except DayflyError as error:
                if error.status != 413 or len(part) == 1:
                    raise
                half = (len(part) + 1) // 2
                pending += [part[half:], part[:half]]
            else:
                imported += response.body["imported"]
                expired += response.body["expired"]
                earlier_bytes += response.body.get("bytes", 0) if dry_run else 0
    return ImportResult(imported, expired)


def to_flag(value: bool | None) -> str | None:
    """Formats a boolean query parameter."""
    return None if value is None else str(value).lower()


def _batches(lines: Iterable[str]) -> Iterator[list[str]]:
    """The batches depend only on the lines, which lets replicas recognize a repeated import."""
    batch: list[str] = []
    length = 0
    for line in lines:
        if not isinstance(line, str):
            raise TypeError("each line of an export must be a str; open the file in text mode")
        text = line.removeprefix("\ufeff").strip()
        if batch and length + len(text) > _BATCH_LENGTH:
            yield batch
            batch, length = [], 0
        if text:
            batch.append(text)
            length += len(text)
    if batch:
        yield batch
