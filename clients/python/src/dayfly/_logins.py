"""Stores the login sessions of web frameworks, in the same way as `stored-sessions.js` in JavaScript.

A session is two keys of the same name: a register with its text, and a disable-wins flag that says
whether it is valid. Deleting the register cannot end a session, because a concurrent save would
write it again. The flag can, because only the first write enables it.

By default, logins, changes and logouts need the broker's confirm, and a load must be fresh. It
therefore sees each of them that has succeeded. Only a fresh read can show that there is no session.
"""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Literal, NamedTuple, get_args

from ._client import Client, check_integration
from ._cluster import Request, read_request
from ._errors import Refused, Unavailable, ignoring
from ._eviction import evicting_caches
from ._groups import FRESH
from ._handles import NAME_BYTES_MAX, op
from ._requester import Requester
from ._session import Session
from ._values import TTL_SECONDS_MAX, Fresh, Operation, RequestOptions, as_batch, to_json

Outage = Literal["existing", "accept", "fail"]
_WriteOutage = Literal["accept", "fail"]
# How long a logout is recorded: the default retention, for which a replica may lag.
_LOGOUT_SECONDS = 7200
_CONFIRMATIONS: dict[_WriteOutage | None, RequestOptions] = {
    "fail": {},
    "accept": {"confirm": "best-effort"},
    None: {"confirm": "local"},
}
_UNDECIDED = (
    "this replica cannot tell whether the session is valid: "
    "it is cut off from the broker, or a proxy drops the header dayfly-fresh"
)


class Lookup(NamedTuple):
    text: str | None
    has_reached_broker: bool


class Logins:
    def __init__(self, client: Client, prefix: str, fresh: Fresh | None = None, outage: Outage = "fail") -> None:
        check_integration(client, prefix)
        if outage not in get_args(Outage):
            raise ValueError(f'outage must be "existing", "accept" or "fail", not {outage!r}')
        self.client, self._prefix = client, prefix
        # A write that succeeds in an outage is of no use unless its session can be loaded.
        self._needs_fresh = outage == "fail" if fresh is None else fresh is True
        fresh = "best-effort" if fresh is None or fresh is True else fresh
        self._requester = client._requester.lenient().with_fresh(fresh)
        self._login_outage: _WriteOutage = "accept" if outage == "accept" else "fail"
        self._change_outage: _WriteOutage = "fail" if outage == "fail" else "accept"

    def load(self, id: str) -> str | None:
        """Returns the text of a valid session, and raises if the replica cannot tell whether there is one.

        The id may be any text from a cookie.
        """
        return self.look_up(id).text

    def look_up(self, id: str) -> Lookup:
        """Like `load`, but also reports whether the replica has reached the broker."""
        attempts: list[Fresh | None] = [None, "best-effort"]
        for fresh in attempts:
            (is_valid, text), is_fresh = self._read(id, "dwflag", "lwwregister", fresh=fresh)
            if is_valid and isinstance(text, str) and (is_fresh or not self._needs_fresh):
                return Lookup(text, is_fresh)
            if is_valid is False or is_fresh:
                return Lookup(None, is_fresh and self._fits(id))
        raise Unavailable(_UNDECIDED, 503, "not_yet")

    def validity(self, id: str, fresh: Fresh | None = None) -> bool | None:
        """Returns True for a valid session, False after a logout, and None for an unknown id."""
        [is_valid], _ = self._read(id, "dwflag", fresh=fresh)
        return None if is_valid is None else bool(is_valid)

    def create(self, id: str, text: str, seconds: float, former: str | None = None) -> None:
        """Starts a session, and ends `former` in the same write. No browser may have had the id."""
        self._start(self._login_outage, id, text, seconds, former)

    def begin(self, id: str, text: str, seconds: float, former: str | None) -> None:
        """Like `create`, but does not wait for the broker. Call `finish` before a browser gets the id."""
        self._start(None, id, text, seconds, former)

    def finish(self, id: str, text: str, seconds: float, former: str | None) -> bool:
        """Confirms a session from `begin`. Returns False if it has ended.

        It repeats the whole write, because the replica that has the first one may have died.
        """
        if self.validity(id, fresh=False) is False:
            return False
        self.create(id, text, seconds, former)
        if seconds <= 0:
            self.destroy(id)
        return True

    def update(self, id: str, text: str | None, seconds: float, is_login: bool = False) -> bool:
        """Renews a session, and replaces its text unless that is None. Returns False if it has ended."""
        # A local read is enough, because the write cannot undo a logout that the replica has missed.
        if not self.validity(id, fresh=False) and self.load(id) is None:
            return False
        key, ttl = self._prefix + id, min(seconds, TTL_SECONDS_MAX)
        if ttl <= 0:
            self.destroy(id)
        elif text is None:
            self._renew(key, ttl)
        else:
            outage = self._login_outage if is_login else self._change_outage
            self._write(outage, op.lwwregister(key).set(text, expires_in=ttl), op.dwflag(key).expire(expires_in=ttl))
        return True

    def destroy(self, id: str) -> None:
        if not self._fits(id):
            return
        with ignoring("store_full"):
            return self._write(self._change_outage, *self._logout(id))
        # There is no room to record the logout, but a session without a flag is invalid too.
        key = self._prefix + id
        self._write(self._change_outage, op.lwwregister(key).delete(), op.dwflag(key).delete())

    def _start(self, outage: _WriteOutage | None, id: str, text: str, seconds: float, former: str | None) -> None:
        key, ttl = self._prefix + id, min(seconds, TTL_SECONDS_MAX)
        if ttl > 0:
            creation = [op.lwwregister(key).set(text, expires_in=ttl), op.dwflag(key).enable(expires_in=ttl)]
            try:
                return self._write(outage, *creation, *(self._logout(former) if former else ()))
            except Refused as error:
                if error.code != "store_full" or not former:
                    raise
            # There may be room for the session, though not for the record of the logout.
            self._write(outage, *creation)
        if former:
            self.destroy(former)

    def _logout(self, id: str) -> list[Operation[Any]]:
        key = self._prefix + id
        return (
            [op.lwwregister(key).delete(), op.dwflag(key).disable(expires_in=_LOGOUT_SECONDS)] if self._fits(id) else []
        )

    def _renew(self, key: str, ttl: float) -> None:
        """Returns once the replica has the renewal, so a function may then be frozen."""
        renewal = [op.lwwregister(key).expire(expires_in=ttl), op.dwflag(key).expire(expires_in=ttl)]
        # With a copy of the session, later requests do not wait for this unconfirmed write.
        requester = replace(self._requester, session=Session(self._requester.session._token(is_lenient=True)))
        # If the replica has no room for more unconfirmed writes, a later request renews the session.
        with ignoring("busy"):
            evicting_caches(self.client, partial(self._send, requester, None, renewal))

    def _fits(self, id: str) -> bool:
        return id.isprintable() and len((self._prefix + id).encode()) <= NAME_BYTES_MAX

    def _read(self, id: str, *types: str, fresh: Fresh | None = None) -> tuple[list[Any], bool]:
        """Returns the value of each type, and whether the values are known to be current."""
        if not self._fits(id):
            return [None] * len(types), True
        names = [(type, self._prefix + id) for type in types]
        request = read_request(names, is_urgent=True, outage="fail" if self._needs_fresh else None)
        response = self.client._mode.run(self._requester.with_fresh(fresh).send(request))
        return [item.get("value") for item in response.body["values"]], response.headers.get(FRESH) == "true"

    def _write(self, outage: _WriteOutage | None, *operations: Operation[Any]) -> None:
        evicting_caches(self.client, partial(self._send, self._requester, outage, operations))

    def _send(self, requester: Requester, outage: _WriteOutage | None, operations: Sequence[Operation[Any]]) -> None:
        """Without `outage`, does not wait for the broker."""
        request = Request("POST", "/v1/batch", body=to_json(as_batch(operations)), outage=outage, is_urgent=True)
        self.client._mode.run(requester.write(request, _CONFIRMATIONS[outage]))
