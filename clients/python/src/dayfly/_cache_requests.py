"""Sends the requests of a cache, which a page is waiting for."""

from collections.abc import Iterable, Iterator
from typing import Any, Literal, get_args

from ._client import Client
from ._cluster import Request, Success
from ._values import Fresh, RequestOptions, to_json

Change = dict[str, Any]
CacheOutage = Literal["fail", "accept"]

# A batch must fit in one frame. A larger entry is sent alone.
_BATCH_BYTES = 32 << 10


class CacheRequests:
    def __init__(self, client: Client, fresh: Fresh | None, outage: CacheOutage) -> None:
        if outage not in get_args(CacheOutage):
            raise ValueError(f'outage must be "fail" or "accept", not {outage!r}')
        self._mode, self._outage = client._mode, outage
        self._requester = client._requester.lenient().with_fresh(fresh)

    def read(self, request: Request) -> Success:
        request.is_urgent = True
        return self._mode.run(self._requester.send(request))

    def write(self, path: str, body: object, headers: dict[str, str] | None = None) -> dict[str, Any]:
        request = Request("POST", path, body=to_json(body), headers=headers or {}, outage=self._outage, is_urgent=True)
        options: RequestOptions = {"confirm": "best-effort"} if self._outage == "accept" else {}
        return self._mode.run(self._requester.write(request, options)).body

    def write_groups(self, groups: Iterable[list[Change]]) -> None:
        for batch in in_batches(groups):
            self.write("/v1/batch", batch)

    def keys(self, prefix: str) -> list[dict[str, Any]]:
        """Lists the keys with their details."""
        request = Request("GET", "/v1/keys", {"prefix": prefix, "limit": 1000, "details": "true"}, is_urgent=True)
        return self._mode.run(self._requester.collect(request, "keys"))


def deletion(type: str, name: str) -> Change:
    return {"type": type, "key": name, "delete": True}


def in_batches(groups: Iterable[list[Change]]) -> Iterator[list[Change]]:
    """Combines groups of changes into batches, without splitting any."""
    batch: list[Change] = []
    total = 0
    for group in groups:
        size = len(to_json(group).encode())
        if batch and total + size > _BATCH_BYTES:
            yield batch
            batch, total = [], 0
        batch += group
        total += size
    if batch:
        yield batch
