"""Makes access tokens and their keys. Use this only on a server, because the key must stay secret."""

import base64
import hmac
import json
import math
import re
import secrets
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Literal, get_args

__all__ = ["Grant", "Right", "make_key", "make_token"]

Right = Literal["read", "write", "delete", "watch", "admin"]

_SECRET_BYTES_MIN = 32
_LIFETIME_MAX_SECONDS = 365 * 86_400
# The default of `key`. A name that is None or empty by mistake must not grant every key.
_ANY_KEY = "\0any"


@dataclass(frozen=True)
class Grant:
    """Rights on the names that start with `prefix`, or on the name `key`, with one of `types` if given.

    `quota` is the number of bytes up to which writes may fill those keys. It defaults to 1 MiB for
    a prefix or key in a token that has a subject and no `admin` right.
    """

    may: Sequence[Right] | Literal["all"]
    prefix: str = ""
    types: Sequence[str] | None = None
    key: str = _ANY_KEY
    quota: int | None = None


def make_key() -> str:
    """Returns a new secret key for the setting `token-keys`. It both signs and verifies tokens."""
    return f"{secrets.token_hex(4)}:hs256:{secrets.token_hex(32)}"


def make_token(
    keys: str,
    *grants: Grant,
    expires_in: float = 3600,
    subject: str | None = None,
    origins: Sequence[str] | None = None,
    audience: Sequence[str] | None = None,
) -> str:
    """Returns an access token that lasts `expires_in` seconds.

    `keys` is the setting `token-keys`, whose first key signs. `subject` scopes idempotency keys.
    `origins` and `audience` name the only web origins and clusters for which the token is valid.
    """
    if not grants:
        raise TypeError('a token needs at least one grant, such as Grant(["read"], prefix="flags/")')
    if not 0 < expires_in <= _LIFETIME_MAX_SECONDS:
        raise ValueError("expires_in must be a number of seconds above 0, and at most one year")
    if not isinstance(subject, str | None):
        raise TypeError("subject must be a str")
    claims = {
        "exp": math.ceil(time.time() + expires_in),
        "aud": _optional_list("audience", audience),
        "sub": subject,
        "origins": _optional_list("origins", origins),
        "dayfly": [_to_claim(grant) for grant in grants],
    }
    key_id, secret = _first_key(keys)
    parts = [{"alg": "HS256", "kid": key_id}, _without_none(claims)]
    message = ".".join(_base64url(json.dumps(part, separators=(",", ":")).encode()) for part in parts)
    return f"{message}.{_base64url(hmac.digest(secret, message.encode(), 'sha256'))}"


def _to_claim(grant: Grant) -> dict[str, Any]:
    rights = get_args(Right)
    may = list(rights) if grant.may == "all" else _optional_list("may", grant.may)
    if not may or any(right not in rights for right in may):
        raise ValueError(f'may must be "all", or a list with some of {", ".join(rights)}')
    # A prefix that is None by mistake would grant every key.
    if not isinstance(grant.prefix, str):
        raise TypeError("prefix must be a str; omit it to grant all keys")
    if not isinstance(grant.key, str) or (grant.prefix and grant.key != _ANY_KEY):
        raise TypeError("key must be a str, and cannot be combined with prefix")
    if grant.quota is not None and not (type(grant.quota) is int and grant.quota >= 0):
        raise TypeError("quota must be a whole number of bytes")
    key, types = None if grant.key == _ANY_KEY else grant.key, _optional_list("types", grant.types)
    return _without_none({"may": may, "prefix": grant.prefix, "key": key, "types": types, "quota": grant.quota})


def _optional_list(name: str, items: Sequence[str] | None) -> list[str] | None:
    if items is None:
        return None
    if isinstance(items, str) or not all(isinstance(item, str) for item in items):
        raise TypeError(f"{name} must be a list of strings")
    return list(items)


def _first_key(keys: str) -> tuple[str, bytes]:
    """Returns the id and the secret. No error may quote the key, since it would end up in a log."""
    texts = re.split(r"[,\r\n]", keys.removeprefix("\ufeff")) if isinstance(keys, str) else []
    first = next((text.strip() for text in texts if text.strip()), "")
    match first.split(":", 2):
        case [key_id, "hs256", secret] if key_id and len(secret.encode()) >= _SECRET_BYTES_MIN:
            return key_id, secret.encode()
        case [_, "ed25519-private", _]:
            raise ValueError("Python's standard library cannot sign with Ed25519; use PyJWT, or a key from make_key()")
    raise ValueError("the first key must be ID:hs256:SECRET with a secret of at least 32 bytes, as from make_key()")


def _without_none(members: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in members.items() if value is not None}


def _base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()
