"""The policy for proxies and certificates."""

import os
import ssl
from functools import lru_cache
from ipaddress import ip_address, ip_network
from urllib.request import getproxies, proxy_bypass

import httpx

_LOOPBACK = ("127.0.0.0/8", "::1", "::ffff:127.0.0.0/104")


def tls_context() -> ssl.SSLContext:
    """Trusts the public roots, and also those that the environment names."""
    # gevent replaces the class, in a preloading server only after the fork.
    return _load_context(ssl.SSLContext, os.environ.get("SSL_CERT_FILE"), os.environ.get("SSL_CERT_DIR"))


@lru_cache(maxsize=1)
def _load_context(_kind: object, file: str | None, directory: str | None) -> ssl.SSLContext:
    """Certificates load slowly, so all clients share one context."""
    context = httpx.create_ssl_context(trust_env=False)
    for variable, argument, path in (("SSL_CERT_FILE", "cafile", file), ("SSL_CERT_DIR", "capath", directory)):
        if path:
            try:
                context.load_verify_locations(**{argument: path})
            except OSError as error:
                raise ValueError(f"cannot load PEM certificates from {variable}={path}: {error}") from error
    return context


def is_direct(url: httpx.URL) -> bool:
    """Returns whether to connect without a proxy, which is always the case on loopback."""
    proxies = getproxies()
    return (
        not proxies.keys() & {url.scheme, "all"}
        or f".{url.host}".removesuffix(".").endswith(".localhost")
        or any(_is_within(url.host, network) for network in (*_LOOPBACK, *proxies.get("no", "").split(",")))
        or bool(proxy_bypass(url.netloc.decode()))
    )


def _is_within(host: str, network: str) -> bool:
    try:
        return ip_address(host) in ip_network(network.strip(), strict=False)
    except ValueError:
        return False
