"""Stores the login sessions of web frameworks, in the same way as `stored-sessions.js` in JavaScript.

A session is two keys of the same name: a register with its text, and a disable-wins flag that says
whether it is valid. Deleting the register cannot end a session, because a concurrent save would
write it again. The flag can, because only the first write enables it.

The writes of a login need the broker's confirm. A fresh read therefore finds every session, and only
a fresh read can show that there is none.
"""

from typing import Any, Literal, get_args

from ._client import Client, check_integration
from ._cluster import FRESH, Request
from ._errors import Refused, Unavailable
from ._eviction import evicting_caches
from ._handles import NAME_BYTES_MAX, op
from ._values import TTL_SECONDS_MAX, Fresh, Operation, RequestOptions, as_batch, to_json

Outage = Literal["existing", "accept", "fail"]
_WriteOutage = Literal["accept", "fail"]
# How long a logout is recorded: the default retention, for which a replica may lag.
_LOGOUT_SECONDS = 7200
_BEST_EFFORT: RequestOptions = {"confirm": "best-effort"}
_UNDECIDED = (
    "this replica lacks the session, and cannot tell whether another has it: "
    "it is cut off from the broker, or a proxy drops the header dayfly-fresh"
)


class Logins:
    def __init__(self, client: Client, prefix: str, fresh: Fresh = "best-effort", outage: Outage = "existing") -> None:
        check_integration(client, prefix)
        if outage not in get_args(Outage):
            raise ValueError(f'outage must be "existing", "accept" or "fail", not {outage!r}')
        self.client, self._prefix = client, prefix
        self._requester = client._requester.lenient().with_fresh(fresh)
        self._login_outage: _WriteOutage = "accept" if outage == "accept" else "fail"
        self._change_outage: _WriteOutage = "fail" if outage == "fail" else "accept"

    def load(self, id: str) -> str | None:
        """Returns the text of a valid session, and raises if the replica cannot tell whether there is one.

        The id may be any text from a cookie.
        """
        attempts: list[Fresh | None] = [None, "best-effort"]
        for fresh in attempts:
            (is_valid, text), is_fresh = self._read(id, "dwflag", "lwwregister", fresh=fresh)
            if is_valid and isinstance(text, str):
                return text
            if is_valid is False or is_fresh:
                return None
        raise Unavailable(_UNDECIDED, 503, "not_yet")

    def validity(self, id: str, fresh: Fresh | None = None) -> bool | None:
        """Returns True for a valid session, False after a logout, and None for an unknown id."""
        [is_valid], _ = self._read(id, "dwflag", fresh=fresh)
        return None if is_valid is None else bool(is_valid)

    def create(self, id: str, text: str, seconds: float) -> None:
        """Starts a session. The id must never have been used."""
        key, ttl = self._prefix + id, min(seconds, TTL_SECONDS_MAX)
        if ttl > 0:
            data = op.lwwregister(key).set(text, expires_in=ttl)
            self._write(self._login_outage, data, op.dwflag(key).enable(expires_in=ttl))

    def update(self, id: str, text: str | None, seconds: float, is_login: bool = False) -> bool:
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
        outage = self._login_outage if is_login else self._change_outage
        try:
            self._write(None if text is None else outage, data, op.dwflag(key).expire(expires_in=ttl))
        except Unavailable as error:
            # If the replica has no room for more unconfirmed writes, a later request renews the session.
            if text is not None or error.code != "busy":
                raise
        return True

    def destroy(self, id: str) -> None:
        if not self._fits(id):
            return
        key = self._prefix + id
        data, flag = op.lwwregister(key).delete(), op.dwflag(key)
        try:
            self._write(self._change_outage, data, flag.disable(expires_in=_LOGOUT_SECONDS))
        except Refused as error:
            if error.code != "store_full":
                raise
            # There is no room to record the logout, but a session without a flag is invalid too.
            self._write(self._change_outage, data, flag.delete())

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

    def _write(self, outage: _WriteOutage | None, *operations: Operation[Any]) -> None:
        """Without `outage`, waits only briefly for the broker."""

        def send() -> None:
            request = Request("POST", "/v1/batch", body=to_json(as_batch(operations)), outage=outage, is_urgent=True)
            self.client._mode.run(self._requester.write(request, {} if outage == "fail" else _BEST_EFFORT))

        evicting_caches(self.client, send)
