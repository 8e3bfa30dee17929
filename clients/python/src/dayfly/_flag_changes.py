"""Reports changes of feature flags from a background thread. Evaluations never use its data."""

import logging
import os
import threading
from collections.abc import Callable, Generator, Iterable
from contextlib import closing, suppress

from ._client import Client
from ._cluster import Request
from ._errors import DayflyError
from ._lock import LOCK
from ._values import Item, Page, to_item, to_json

# If a name exists with several types, the first one wins.
FLAG_TYPES = ("lwwregister", "ewflag", "dwflag")
# The pause between listings while a watch fails or cannot cover all flags.
_POLL_SECONDS = 5


class FlagChanges:
    def __init__(self, client: Client, prefix: str, report: Callable[[list[str]], None]) -> None:
        self._client, self._prefix, self._report = client.with_session(), prefix, report
        self._stopped = threading.Event()
        self._watch: Generator[Page, None, None] | None = None
        self._pid: int | None = None
        self._known: set[tuple[str, str, str]] = set()
        # If this fails, all flags are reported as changed once the database is reachable.
        with suppress(DayflyError):
            self._known = _snapshot(self._list(client))

    def start(self) -> None:
        """Starts the thread unless this process has it. A forked child inherits no threads."""
        with LOCK:
            previous, self._pid = self._pid, os.getpid()
        if previous != self._pid:
            threading.Thread(target=self._run, name="dayfly-flags", daemon=True).start()

    def stop(self) -> None:
        self._stopped.set()
        if self._watch:
            self._watch.close()

    def _run(self) -> None:
        has_warned = False
        while not (self._stopped.is_set() or self._client._mode.is_closed):
            try:
                self._follow()
            except Exception as error:
                if not has_warned:
                    logging.getLogger("dayfly").warning("cannot watch feature flags, and will poll: %s", error)
                has_warned = True
            if not self._stopped.wait(_POLL_SECONDS):
                with suppress(Exception):
                    self._compare(self._list(self._client))

    def _follow(self) -> None:
        with closing(self._client.watch_prefix(self._prefix)) as self._watch:
            # `stop` may have run before there was a watch to close.
            if self._stopped.is_set():
                return
            for page in self._watch:
                if page.next:
                    return
                self._compare(page.items)

    def _list(self, client: Client) -> Iterable[Item]:
        request = Request("GET", "/v1/data", {"prefix": self._prefix, "limit": 1000}, is_urgent=True)
        return client._mode.iterate(client._pages(False, request, "values", to_item))

    def _compare(self, items: Iterable[Item]) -> None:
        before, self._known = self._known, _snapshot(items)
        if names := {key.removeprefix(self._prefix) for key, _, _ in before ^ self._known}:
            self._report(sorted(names))


def _snapshot(items: Iterable[Item]) -> set[tuple[str, str, str]]:
    return {(item.key, item.type, to_json(item.value)) for item in items if item.type in FLAG_TYPES}
