"""Server-side sessions for Flask: `app.session_interface = SessionInterface(Client(url))`."""

import secrets
from collections.abc import Iterable
from typing import Any, NoReturn

import flask
from flask import Flask, Request, Response, sessions

from ._client import Client
from ._errors import DayflyError, Unavailable
from ._logins import Logins, Outage
from ._values import Fresh

__all__ = ["ServerSession", "SessionInterface"]


class ServerSession(sessions.SecureCookieSession):
    """The value of `flask.session`. `sid` is its id, or None until it is first saved."""

    def __init__(self, data: dict[str, Any] | None = None, sid: str | None = None, user: object = None) -> None:
        super().__init__(data)
        self.sid, self.new = sid, sid is None
        self._loaded_user, self._needs_new_id = user, False
        self._loaded_text: str | None = None

    def clear(self) -> None:
        """Ends the session. Data that is added afterwards starts a new one."""
        super().clear()
        self.regenerate()

    def regenerate(self) -> None:
        """Moves the data to a new id at the end of the request, and invalidates the old id."""
        self._needs_new_id = self.modified = True


class _UnavailableSession(sessions.SessionMixin):
    """A session that could not be loaded. It fails only the pages that use it."""

    def __init__(self, error: Unavailable) -> None:
        self._error = error

    def _fail(self, *_: object) -> NoReturn:
        raise self._error

    __getitem__ = __setitem__ = __delitem__ = __iter__ = __len__ = regenerate = _fail


class SessionInterface(sessions.SessionInterface):
    """Keeps sessions in Dayfly, and only a random id in the cookie.

    A session gets a new id when an item that `user_key` names changes, which makes a logout final
    even if other items remain. `user_key` is one name or several.
    """

    serializer = sessions.session_json_serializer

    def __init__(
        self,
        client: Client,
        *,
        prefix: str = "flask-session/",
        fresh: Fresh | None = None,
        outage: Outage = "fail",
        user_key: str | Iterable[str] = ("_user_id", "user_id", "username", "user"),
    ) -> None:
        self._logins = Logins(client, prefix, fresh, outage)
        self._user_keys = (user_key,) if isinstance(user_key, str) else tuple(user_key)

    def open_session(self, app: Flask, request: Request) -> sessions.SessionMixin:
        sid = request.cookies.get(self.get_cookie_name(app))
        try:
            text = self._logins.load(sid) if sid else None
        except Unavailable as error:
            return _UnavailableSession(error)
        if text is None:
            return ServerSession()
        data = self.serializer.loads(text)
        session = ServerSession(data, sid, self._user(data))
        session._loaded_text = text
        return session

    def save_session(self, app: Flask, session: sessions.SessionMixin, response: Response) -> None:
        # Flask also calls this for the error page after `open_session` has failed.
        if not isinstance(session, ServerSession):
            return
        if session.accessed:
            response.vary.add("Cookie")
        is_ending = not session or session._needs_new_id
        wants_new_id = is_ending or self._user(session) != session._loaded_user
        former = session.sid if wants_new_id and (not session or _can_set_cookie()) else None
        # A new id would carry the user past a logout that happened during this request.
        if former and not is_ending and session._loaded_user and self._logins.validity(former) is False:
            return
        sid = self._replace(app, session, former) if former else self._store(app, session)
        if not session and session.modified:
            response.delete_cookie(**self._cookie(app))
            response.vary.add("Cookie")
        # If another request has ended the session, the browser may have a newer cookie. Leave it.
        elif sid and self.should_set_cookie(app, session):
            response.set_cookie(value=sid, expires=self.get_expiration_time(app, session), **self._cookie(app))
            response.vary.add("Cookie")

    def _replace(self, app: Flask, session: ServerSession, former: str) -> str | None:
        """Ends the session `former`, and returns the id of a new one with the remaining items, if any."""
        try:
            if session:
                return self._create(app, session, former)
        except DayflyError:
            # A login that fails must leave the former session intact, whereas a logout must end it.
            if self._user(session):
                raise
        self._logins.destroy(former)
        session.sid = None
        return self._store(app, session)

    def _create(self, app: Flask, session: ServerSession, former: str | None = None) -> str:
        sid, text = secrets.token_urlsafe(24), self.serializer.dumps(dict(session))
        self._logins.create(sid, text, app.permanent_session_lifetime.total_seconds(), former)
        session.sid, session._loaded_text = sid, text
        session._loaded_user, session._needs_new_id = self._user(session), False
        return sid

    def _store(self, app: Flask, session: ServerSession) -> str | None:
        """Saves or renews the session, and returns its id unless it has ended."""
        if session.sid is None:
            return self._create(app, session) if session else None
        # `session.modified` is set by assigning an equal value, and not by a change in place.
        text = self.serializer.dumps(dict(session))
        change = None if text == session._loaded_text else text
        needs_write = change or session.modified or app.config["SESSION_REFRESH_EACH_REQUEST"]
        if needs_write and not self._logins.update(session.sid, change, app.permanent_session_lifetime.total_seconds()):
            return None
        session._loaded_text = text
        return session.sid

    def _user(self, data: dict[str, Any]) -> dict[str, Any]:
        return {key: data[key] for key in self._user_keys if data.get(key) is not None}

    def _cookie(self, app: Flask) -> dict[str, Any]:
        return {
            "key": self.get_cookie_name(app),
            "domain": self.get_cookie_domain(app),
            "path": self.get_cookie_path(app),
            "secure": self.get_cookie_secure(app),
            "httponly": self.get_cookie_httponly(app),
            "samesite": self.get_cookie_samesite(app),
            "partitioned": self.get_cookie_partitioned(app),
        }


def _can_set_cookie() -> bool:
    """Flask-SocketIO saves the session after each event, and then discards the response."""
    return not (flask.has_request_context() and hasattr(flask.request, "sid") and hasattr(flask.request, "namespace"))
