"""What a plan holds during one request: a permit, an httpx client and the open response."""

import os
import threading
from contextlib import suppress
from typing import Any

import httpx

from ._connections import Generation, Pool
from ._permits import AsyncPermits
from ._pools import abandon


class Exchange:
    """A child process that inherits an exchange neither reads nor closes it."""

    def __init__(self) -> None:
        self._permits: threading.Semaphore | AsyncPermits | None = None
        self._lease: tuple[Pool[Any], Generation[Any]] | None = None
        self._response: Any = None
        self._chunks: Any = None
        self._pid = 0

    def hold(self, permits: threading.Semaphore | AsyncPermits) -> None:
        """Takes over a permit that the caller has acquired."""
        self._permits, self._pid = permits, os.getpid()

    def lease(self, pool: Pool[Any]) -> Any:
        """Returns the httpx client for the request."""
        self._pid = os.getpid()
        if not pool.is_default:
            return pool.http
        self._lease = pool, pool.lease()
        return self._lease[1].http

    def set(self, response: object, chunks: object) -> None:
        self._response, self._chunks = response, chunks

    def chunks(self) -> Any:
        if self._pid != os.getpid():
            raise httpx.ReadError("the response belongs to the parent process")
        return self._chunks

    def close(self, error: Exception | None = None) -> None:
        # The outcome of the request is known by now, and an error here must not replace it.
        try:
            if response := self._take_response():
                with suppress(Exception):
                    response.close()
        finally:
            unused = self._release(error)
        for http in unused:
            with suppress(Exception):
                http.close()

    async def aclose(self, error: Exception | None = None) -> None:
        try:
            if response := self._take_response():
                with suppress(Exception):
                    await response.aclose()
        finally:
            unused = self._release(error)
        for http in unused:
            with suppress(Exception):
                await http.aclose()

    def _take_response(self) -> Any:
        response, self._response = self._response, None
        if response and self._pid != os.getpid():
            abandon((response, self._chunks))
            return None
        return response

    def _release(self, error: Exception | None) -> list[Any]:
        """Returns the httpx clients that are no longer used."""
        permits, lease, self._permits, self._lease = self._permits, self._lease, None, None
        if not (permits or lease) or self._pid != os.getpid():
            return []
        unused = lease[0].release(lease[1], error) if lease else []
        if permits:
            permits.release()
        return unused
