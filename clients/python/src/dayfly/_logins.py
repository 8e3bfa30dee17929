"""Stores the login sessions of web frameworks, in the same way as `stored-sessions.js` in JavaScript.

A session is two keys of the same name: a register with its text, and a disable-wins flag that says
whether it is valid. Deleting the register cannot end a session, because a concurrent save would
write it again. The flag can, because only the first write enables it.

In an outage, a replica may lack the session of a cookie. What a page stores there becomes a *draft*,
a multi-value register of that name. The first read that knows whether the session exists merges
the draft into it, so neither the cookie nor the data is lost.
"""

import time
from dataclasses import dataclass
from typing import Any, Literal

from ._client import Client, check_integration
from ._cluster import Request
from ._errors import Refused, Unavailable
from ._handles import NAME_BYTES_MAX, op
from ._retries import FRESH
from ._values import TTL_SECONDS_MAX, Fresh, Operation, RequestOptions, as_batch, to_json

Outage = Literal["accept", "fail"]
# How long a logout is recorded: the default retention, for which a replica may lag.
_LOGOUT_SECONDS = 7200
# How long a read that is not fresh waits for an unknown session, which may still be replicating.
_WAIT_SECONDS = 0.25
_POLL_SECONDS = 0.025
_BEST_EFFORT: RequestOptions = {"confirm": "best-effort"}


@dataclass(frozen=True)
class Lookup:
    # The text of a valid session.
    text: str | None
    # Whether the session is unknown here, but another replica may have it.
    is_undecided: bool
    # The texts that were stored while it was undecided.
    drafts: list[str]

    @property
    def texts(self) -> list[str]:
        """The parts of the session. The items of a later one replace those of an earlier one."""
        return self.drafts if self.text is None else [self.text, *self.drafts]

    @property
    def needs_merge(self) -> bool:
        return bool(self.drafts) and not self.is_undecided


class Logins:
    def __init__(self, client: Client, prefix: str, fresh: Fresh = "best-effort", outage: Outage = "accept") -> None:
        check_integration(client, prefix)
        if outage not in ("accept", "fail"):
            raise ValueError(f'outage must be "accept" or "fail", not {outage!r}')
        self.client, self._prefix = client, prefix
        self._requester = client._requester.lenient().with_fresh(fresh)
        self._fresh, self._outage = fresh, outage

    def load(self, id: str) -> str | None:
        """Returns the text of a valid session. The id may be any text from a cookie."""
        return self.find(id).text

    def find(self, id: str) -> Lookup:
        end = time.monotonic() + _WAIT_SECONDS
        while (found := self._look_up(id)).is_undecided and time.monotonic() < end:
            time.sleep(_POLL_SECONDS)
        return self._look_up(id, "best-effort") if found.is_undecided and not self._fresh else found

    def _look_up(self, id: str, fresh: Fresh | None = None) -> Lookup:
        (is_valid, text, drafts), is_fresh = self._read(id, "dwflag", "lwwregister", "mvregister", fresh=fresh)
        return Lookup(
            text=text if is_valid and isinstance(text, str) else None,
            is_undecided=is_valid is None and not is_fresh,
            drafts=[] if is_valid is False else drafts or [],
        )

    def save_draft(self, id: str, text: str, seconds: float) -> None:
        draft, ttl = op.mvregister(self._prefix + id), min(seconds, _LOGOUT_SECONDS)
        self._write(self._outage, draft.set(text, expires_in=ttl) if ttl > 0 else draft.delete())

    def merge(self, id: str, found: Lookup, text: str, seconds: float) -> None:
        """Replaces the parts of a session with `text`."""
        key, ttl = self._prefix + id, min(seconds, TTL_SECONDS_MAX)
        if ttl <= 0:
            return self.destroy(id)
        flag = op.dwflag(key).enable(expires_in=ttl) if found.text is None else op.dwflag(key).expire(expires_in=ttl)
        self._write(self._outage, op.lwwregister(key).set(text, expires_in=ttl), flag, op.mvregister(key).delete())

    def validity(self, id: str, fresh: Fresh | None = None) -> bool | None:
        """Returns True for a valid session, False after a logout, and None for an unknown id."""
        [is_valid], _ = self._read(id, "dwflag", fresh=fresh)
        return None if is_valid is None else bool(is_valid)

    def create(self, id: str, text: str, seconds: float) -> None:
        """Starts a session. The id must never have been used."""
        key, ttl = self._prefix + id, min(seconds, TTL_SECONDS_MAX)
        if ttl > 0:
            data = op.lwwregister(key).set(text, expires_in=ttl)
            self._write(self._outage, data, op.dwflag(key).enable(expires_in=ttl))

    def update(self, id: str, text: str | None, seconds: float) -> bool:
        """Renews a session, and replaces its text unless that is None. Returns False if it has ended."""
        # A local read is enough, because the write cannot undo a logout that the replica has missed.
        if not self.validity(id, fresh=False) and self.load(id) is None:
            return False
        key, ttl = self._prefix + id, min(seconds, TTL_SECONDS_MAX)
        if ttl <= 0:
            self.destroy(id)
            return True
        register = op.lwwregister(key)
        data = register.expire(expires_in=ttl) if text is None else register.set(text, expires_in=ttl)
        try:
            self._write(None if text is None else self._outage, data, op.dwflag(key).expire(expires_in=ttl))
        except Unavailable as error:
            # If the replica has no room for more unconfirmed writes, a later request renews the session.
            if text is not None or error.code != "busy":
                raise
        return True

    def destroy(self, id: str) -> None:
        if not self._fits(id):
            return
        key = self._prefix + id
        data, flag = (op.lwwregister(key).delete(), op.mvregister(key).delete()), op.dwflag(key)
        try:
            self._write(self._outage, *data, flag.disable(expires_in=_LOGOUT_SECONDS))
        except Refused as error:
            if error.code != "store_full":
                raise
            # There is no room to record the logout, but a session without a flag is invalid too.
            self._write(self._outage, *data, flag.delete())

    def _fits(self, id: str) -> bool:
        return id.isprintable() and len((self._prefix + id).encode()) <= NAME_BYTES_MAX

    def _read(self, id: str, *types: str, fresh: Fresh | None = None) -> tuple[list[Any], bool]:
        """Returns the value of each type, and whether the values are known to be current."""
        if not self._fits(id):
            return [None] * len(types), True
        body = to_json([{"type": type, "key": self._prefix + id} for type in types])
        request = Request("POST", "/v1/read", body=body, is_urgent=True)
        response = self.client._mode.run(self._requester.with_fresh(fresh).send(request))
        return [item.get("value") for item in response.body["values"]], response.headers.get(FRESH) == "true"

    def _write(self, outage: Outage | None, *operations: Operation[Any]) -> None:
        """Without `outage`, waits only briefly for the broker."""
        request = Request("POST", "/v1/batch", body=to_json(as_batch(operations)), outage=outage, is_urgent=True)
        self.client._mode.run(self._requester.write(request, {} if outage == "fail" else _BEST_EFFORT))
