"""Supplies a provider's flags: from a watch, from a read, or else their last known definitions.

The JavaScript client has the same rules in `flag-source.js`.
"""

import copy
import itertools
import logging
import os
import threading
from collections.abc import Callable, Generator, Iterable, Mapping
from contextlib import closing
from dataclasses import dataclass, replace
from typing import Any, Literal

from ._client import Client
from ._cluster import Request, read_request
from ._errors import DayflyError, Unavailable
from ._lock import LOCK
from ._values import Fresh, Item, Page, to_item, to_json

_FLAG_TYPES = ("lwwregister", "ewflag", "dwflag")
# The pause between listings while a watch is rejected or cannot cover all flags.
_POLL_SECONDS = 5
# The same while the database is unreachable.
_RECOVERY_SECONDS = 1
# The statuses below 500 with which a gateway reports overload.
_OVERLOAD_STATUSES = (408, 429)

FlagStatus = Literal["ready", "stale", "error"]


@dataclass(frozen=True)
class FlagListener:
    changed: Callable[[list[str]], None]
    status: Callable[[FlagStatus, str | None], None]


@dataclass(frozen=True)
class StoredFlag:
    # The flag's values by their type as JSON text, or None if the flag does not exist.
    text: str | None
    is_stale: bool = False


class FlagSource:
    def __init__(self, client: Client, prefix: str, fresh: Fresh | None, listener: FlagListener) -> None:
        self._client, self._prefix, self._listener = client, prefix, listener
        self._requester = replace(client._requester, is_lenient=True).with_fresh(fresh)
        self._watcher = _impatient(client)
        self._status: FlagStatus = "ready"
        # Requests are numbered, so that a slow one cannot override a later one's status.
        self._requests = itertools.count(1)
        self._status_request = 0
        # The error that fails the initialization.
        self.failure: Exception | None = None
        # The text of each flag by its name, and the reads since then that differed from it.
        self._listed: dict[str, str] | None = None
        self._last_read: dict[str, str | None] = {}
        # Once the client has written a flag, the names for which the listing has since agreed with a read.
        self._verified: set[str] | None = None
        self._may_serve_watch = False
        # Set once the current run is over. A provider that does not watch has none.
        self._stopped: threading.Event | None = None
        self._watch: Generator[Page, None, None] | None = None
        # The process that has the thread, and the one in which the listing is kept current.
        self._pid: int | None = None
        self._live_pid: int | None = None

    def start(self, may_serve_watch: bool) -> None:
        """Lists the flags, and starts to watch them."""
        self._stopped, self._pid, self.failure = threading.Event(), None, None
        self._may_serve_watch = may_serve_watch and not self._requester.fresh
        self._requester.cluster.write_observers[self._note_write] = self._prefix
        try:
            self._listed = self._texts(self._list())
        except Exception as error:
            self.failure = error
        # The SDK itself reports the result of an initialization.
        self._status = "error" if self.failure else "ready"
        self._ensure_thread()

    def check_access(self) -> None:
        """Sets `failure` if the server denies access to the flags. An outage shows only in the evaluations."""
        request = Request("GET", "/v1/keys", {"prefix": self._prefix, "limit": 1}, is_urgent=True)
        self.failure = None
        try:
            self._watcher._mode.run(self._watcher._requester.send(request))
        except Exception as error:
            self.failure = None if _is_outage(error) else error
        self._status = "error" if self.failure else "ready"

    def stop(self) -> None:
        stopped, self._stopped, self._live_pid = self._stopped, None, None
        self._requester.cluster.write_observers.pop(self._note_write, None)
        if stopped:
            stopped.set()
        if self._watch:
            self._watch.close()

    def get(self, name: str) -> StoredFlag:
        self._ensure_thread()
        listed, verified = self._listed or {}, self._verified
        if self._live_pid == os.getpid() and (verified is None or name in verified):
            return StoredFlag(listed.get(name))
        request = next(self._requests)
        try:
            text = self._read(name)
        except DayflyError as error:
            # These errors are due to one flag's name or size.
            if error.code not in ("bad_key", "answer_too_large"):
                self._note_failure(request, error)
            if (text := self._last_read.get(name, listed.get(name))) is None:
                raise
            return StoredFlag(text, is_stale=True)
        if text != (self._listed or {}).get(name):
            self._last_read[name] = text
        else:
            self._last_read.pop(name, None)
            if text is not None and verified is not None:
                verified.add(name)
        self._set_status(request, "ready")
        return StoredFlag(text)

    def _read(self, name: str) -> str | None:
        request = read_request([(type, self._prefix + name) for type in _FLAG_TYPES], is_urgent=True)
        response = self._client._mode.run(self._requester.send(request))
        return self._texts(to_item(item) for item in response.body["values"] if "value" in item).get(name)

    def _note_write(self) -> None:
        self._verified = set()

    def _note_failure(self, request: int, error: Exception) -> None:
        """An outage passes by itself. A rejection needs an operator, so it is an error even with known flags."""
        knows_flags = self._listed is not None or bool(self._last_read)
        if not self._client._mode.pools.is_closed:
            self._set_status(request, "stale" if _is_outage(error) and knows_flags else "error", str(error))

    def _set_status(self, request: int, status: FlagStatus, message: str | None = None) -> None:
        with LOCK:
            if request < self._status_request:
                return
            self._status_request = request
            before, self._status = self._status, status
            self.failure = None if status == "ready" else self.failure
        if status != before:
            self._listener.status(status, message)

    def _ensure_thread(self) -> None:
        """Starts the thread unless this process has it. A forked child inherits no threads."""
        with LOCK:
            if not self._stopped or self._pid == os.getpid():
                return
            # An inherited event may predate gevent's patches, or be locked by the parent's thread.
            self._pid, self._stopped = os.getpid(), threading.Event()
            thread = threading.Thread(target=self._run, args=(self._stopped,), name="dayfly-flags", daemon=True)
        thread.start()

    def _run(self, stopped: threading.Event) -> None:
        has_warned = False
        while not (stopped.is_set() or self._client._mode.pools.is_closed):
            pause = _POLL_SECONDS
            try:
                self._follow(stopped)
            except Unavailable:
                pause = _RECOVERY_SECONDS
            except Exception as error:
                if not has_warned:
                    logging.getLogger("dayfly").warning("cannot watch feature flags, and will poll: %s", error)
                has_warned = True
            if stopped.is_set():
                return
            self._live_pid = None
            request = next(self._requests)
            try:
                self._update(request, self._list())
            except Exception as error:
                self._note_failure(request, error)
            stopped.wait(pause)

    def _follow(self, stopped: threading.Event) -> None:
        with closing(self._watcher.watch_prefix(self._prefix)) as self._watch:
            # `stop` may have run before there was a watch to close.
            if stopped.is_set():
                return
            for page in self._watch:
                if page.next:
                    return
                self._update(next(self._requests), page.items)
                self._live_pid = os.getpid() if self._may_serve_watch and not stopped.is_set() else None

    def _list(self) -> list[Item]:
        request = Request("GET", "/v1/data", {"prefix": self._prefix, "limit": 1000}, is_urgent=True)
        return list(self._watcher._mode.iterate(self._watcher._pages(False, request, "values", to_item)))

    def _update(self, request: int, items: Iterable[Item]) -> None:
        before, after = self._listed or {}, self._texts(items)
        self._listed, self._last_read = after, {}
        self._set_status(request, "ready")
        if names := {name for name, _ in before.items() ^ after.items()}:
            self._listener.changed(sorted(names))

    def _texts(self, items: Iterable[Item]) -> dict[str, str]:
        flags: dict[str, dict[str, Any]] = {}
        for item in items:
            if item.type in _FLAG_TYPES:
                flags.setdefault(item.key.removeprefix(self._prefix), {})[item.type] = item.value
        return {name: _to_text(values) for name, values in flags.items()}


def _to_text(values_by_type: Mapping[str, Any]) -> str:
    return to_json({type: values_by_type[type] for type in _FLAG_TYPES if type in values_by_type})


def _is_outage(error: Exception) -> bool:
    """Returns whether the database is unreachable or failing, as opposed to rejecting the request."""
    if not isinstance(error, DayflyError):
        return False
    if error.status is None:
        return isinstance(error, Unavailable)
    return error.status >= 500 or error.status in _OVERLOAD_STATUSES


def _impatient(client: Client) -> Client:
    """Returns a client with its own session, whose watches fail as soon as an urgent request would."""
    other = client.with_session()
    other._requester.cluster = cluster = copy.copy(client._requester.cluster)
    cluster.deadline = cluster.urgent_deadline
    return other
