"""A Django session engine. Select it with `SESSION_ENGINE = "dayfly.django"`.

The setting `DAYFLY_URL` holds one URL or several, `DAYFLY_OPTIONS` the keyword arguments of
`Client`, and `DAYFLY_SESSION_OPTIONS` any of `prefix`, `fresh` and `outage`.
"""

from functools import lru_cache
from typing import Any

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


class SessionStore(SessionBase):
    """A session that no concurrent save can restore after a logout.

    The inherited async methods run these methods in a thread.
    """

    # The serialized data as it was last loaded or saved.
    _stored: bytes | None = None
    # Whether this object has created the session. A login stores the user only after that.
    _is_login = False

    def load(self) -> dict[str, Any]:
        text = _logins().load(self.session_key) if self.session_key else None
        if text is None:
            self._session_key = None
            return {}
        data: dict[str, Any] = self.decode(text)
        self._stored = self.serializer().dumps(data)
        return data

    def exists(self, session_key: str | None) -> bool:
        return bool(session_key and _logins().validity(session_key))

    def create(self) -> None:
        # A key with 165 random bits needs no check for collisions.
        self._insert(get_random_string(32, VALID_KEY_CHARS))
        self.modified = True

    def save(self, must_create: bool = False) -> None:
        if must_create and self.session_key:
            if _logins().validity(self.session_key) is not None:
                raise CreateError
            return self._insert(self.session_key)
        # This loads the session if necessary, which discards an unknown key.
        data = dict(self.items())
        if self.session_key is None:
            return self.create()
        # Unchanged data must not replace a newer change that this replica lacks.
        serialized = self.serializer().dumps(data)
        text = self.encode(data) if serialized != self._stored else None
        if not _logins().update(self.session_key, text, self.get_expiry_age(), self._is_login):
            raise UpdateError
        self._stored = serialized

    def delete(self, session_key: str | None = None) -> None:
        if key := self.session_key if session_key is None else session_key:
            _logins().destroy(key)

    @classmethod
    def clear_expired(cls) -> None:
        """Does nothing, because TTLs remove expired sessions."""

    def _insert(self, key: str) -> None:
        data = self._get_session(no_load=True)  # type: ignore[attr-defined]
        _logins().create(key, self.encode(data), self.get_expiry_age())
        self._session_key, self._stored, self._is_login = key, self.serializer().dumps(data), True


def _logins() -> Logins:
    return _logins_of(configured_client())


@lru_cache(maxsize=1)
def _logins_of(client: Client) -> Logins:
    try:
        options: dict[str, Any] = {"prefix": "django-session/", **getattr(settings, "DAYFLY_SESSION_OPTIONS", {})}
        return Logins(client, **options)
    except (TypeError, ValueError) as error:
        raise ImproperlyConfigured(f"DAYFLY_SESSION_OPTIONS is invalid: {error}") from error
