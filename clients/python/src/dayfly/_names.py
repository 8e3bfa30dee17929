"""Keeps proxies from altering the name of a key, view or trigger.

Many decode or normalize the path of a URL, which turns "/about" into "about", but they leave the
query string alone.
"""

import re


def query_form(path: str) -> str | None:
    """Moves the name at the end of `path` to a query, or returns None if the path is safe."""
    parent, _, name = path.rpartition("/")
    # ":" and "@" are common in keys, and decoding them is harmless.
    if not re.search("%(?!3A|40)", name):
        return None
    if parent in ("/v1/views", "/v1/triggers"):
        return f"{parent[:-1]}?name={name}"
    return f"{parent}?key={name}" if parent.startswith("/v1/data/") else None
