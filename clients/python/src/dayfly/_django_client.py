"""The clients that Django's settings describe. Sessions and caches with the same URLs share one."""

import os

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed
from django.dispatch import receiver

from ._client import DEFAULT_URL, Client

_CLIENTS: dict[tuple[str, ...], Client] = {}


def configured_client(urls: tuple[str, ...] = ()) -> Client:
    """Returns the client for these URLs, or else for `DAYFLY_URL`."""
    if client := _CLIENTS.get(urls):
        return client
    default = getattr(settings, "DAYFLY_URL", None) or os.environ.get("DAYFLY_URL") or DEFAULT_URL
    try:
        return _CLIENTS.setdefault(urls, Client(urls or default, **getattr(settings, "DAYFLY_OPTIONS", {})))
    except (TypeError, ValueError) as error:
        raise ImproperlyConfigured(f"DAYFLY_URL or DAYFLY_OPTIONS is invalid: {error}") from error


@receiver(setting_changed)
def _reconfigure(setting: str, **_: object) -> None:
    """Makes `override_settings` work in an application's tests."""
    while setting.startswith("DAYFLY_") and _CLIENTS:
        # The application may still use the old client, so only its connections are closed.
        _CLIENTS.popitem()[1]._mode.pools.close(None)
