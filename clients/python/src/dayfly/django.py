"""A Django session engine. Select it with `SESSION_ENGINE = "dayfly.django"`.

The setting `DAYFLY_URL` holds one URL or several, `DAYFLY_OPTIONS` the keyword arguments of
`Client`, and `DAYFLY_SESSION_OPTIONS` any of `prefix`, `fresh` and `outage`.
"""

from functools import lru_cache
from typing import Any, NamedTuple

from asgiref.sync import sync_to_async
from django.conf import settings
from django.contrib.sessions.backends.base import VALID_KEY_CHARS, CreateError, SessionBase, UpdateError
from django.core.exceptions import ImproperlyConfigured
from django.utils.crypto import get_random_string

from ._client import Client
from ._django_client import configured_client
from ._logins import Logins

__all__ = ["SessionStore", "get_client"]


def get_client() -> Client:
    """Returns the client that the settings describe, for the application's own data."""
    return configured_client()


class _KeyChange(NamedTuple):
    former: str | None
    key: str


class SessionStore(SessionBase):
    """A session that no concurrent save can restore after a logout.

    The inherited async methods run these methods in a thread.
    """

    # The serialized data as it was last loaded or saved.
    _stored: bytes | None = None
    # Whether this object has created the session. A login stores the user only after that.
    _is_login = False
    # Whether the replica reached the broker when it loaded the session.
    _has_reached_broker = False
    # The change of key that the next save must confirm.
    _unconfirmed: _KeyChange | None = None

    def load(self) -> dict[str, Any]:
        text = None
        if self.session_key:
            text, self._has_reached_broker = _logins().look_up(self.session_key)
        if text is None:
            self._session_key = None
            return {}
        data: dict[str, Any] = self.decode(text)
        self._stored = self.serializer().dumps(data)
        return data

    def exists(self, session_key: str | None) -> bool:
        return bool(session_key and _logins().validity(session_key))

    def create(self) -> None:
        self._insert(_new_key())
        self.modified = True

    def cycle_key(self) -> None:
        """Moves the data to a new key, and ends the former session in the same write.

        A login saves the session afterwards, so only that save needs to wait for the broker. If the
        broker may be away, this write waits too, so that a failed login keeps the former session.
        """
        data = dict(self.items())
        change = _KeyChange(self.session_key, _new_key())
        start = _logins().begin if self._has_reached_broker else _logins().create
        start(change.key, self.encode(data), self.get_expiry_age(), change.former)
        self._unconfirmed = change if self._has_reached_broker else None
        self._adopt(change.key, data)
        self.modified, self._has_reached_broker = True, False

    async def acycle_key(self) -> None:
        await sync_to_async(self.cycle_key)()

    def save(self, must_create: bool = False) -> None:
        if must_create and self.session_key:
            if _logins().validity(self.session_key) is not None:
                raise CreateError
            return self._insert(self.session_key)
        # This loads the session if necessary, which discards an unknown key.
        data = dict(self.items())
        if self.session_key is None:
            return self.create()
        key, seconds, serialized = self.session_key, self.get_expiry_age(), self.serializer().dumps(data)
        if self._unconfirmed and self._unconfirmed.key == key:
            is_valid = _logins().finish(key, self.encode(data), seconds, self._unconfirmed.former)
        else:
            # Unchanged data must not replace a newer change that this replica lacks.
            text = self.encode(data) if serialized != self._stored else None
            is_valid = _logins().update(key, text, seconds, self._is_login)
        if not is_valid:
            raise UpdateError
        self._stored, self._unconfirmed = serialized, None

    def delete(self, session_key: str | None = None) -> None:
        if key := self.session_key if session_key is None else session_key:
            _logins().destroy(key)

    @classmethod
    def clear_expired(cls) -> None:
        """Does nothing, because TTLs remove expired sessions."""

    def _insert(self, key: str) -> None:
        data = self._get_session(no_load=True)  # type: ignore[attr-defined]
        _logins().create(key, self.encode(data), self.get_expiry_age())
        self._adopt(key, data)

    def _adopt(self, key: str, data: dict[str, Any]) -> None:
        self._session_key, self._stored, self._is_login = key, self.serializer().dumps(data), True


def _new_key() -> str:
    # A key with 165 random bits needs no check for collisions.
    return get_random_string(32, VALID_KEY_CHARS)


def _logins() -> Logins:
    return _logins_of(configured_client())


@lru_cache(maxsize=1)
def _logins_of(client: Client) -> Logins:
    try:
        options: dict[str, Any] = {"prefix": "django-session/", **getattr(settings, "DAYFLY_SESSION_OPTIONS", {})}
        return Logins(client, **options)
    except (TypeError, ValueError) as error:
        raise ImproperlyConfigured(f"DAYFLY_SESSION_OPTIONS is invalid: {error}") from error
