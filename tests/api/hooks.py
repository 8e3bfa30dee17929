"""Schemathesis hooks for API constraints that JSON Schema cannot express."""

import re
import uuid

import schemathesis

CONTEXT_OF_AN_EMPTY_READ = "01-01-"

# Documented errors for requests that match the schema, as a message pattern per HTTP status.
EXPECTED = {
    400: r"use only one of `count`|`\w+` and `\w+` cannot be used together|`after` must be the"
    r"|`order` needs `top` or `rank`"
    r"|ttl_if_none needs a number|dayfly-fresh is for reads and if-at-most"
    r"|a key must be 1 to 1024 bytes, not \d{4}"
    r"|a bcounter can only be deleted entirely|for (this view|a \w+), `until` must be|does not support `until`"
    r"|a trigger cannot decrement a bcounter|a definition must be at most|the URL (must|has)"
    r"|the line is not JSON|a line (must be|of an export needs)"
    r"|a call cannot set the header|must be a string of printable ASCII",
    413: r"the request would scan the same large keys many times",
    422: r"expires_at is over|a field name must be 1 to 1024 bytes, not \d{4}",
    503: r"the value has not reached `until`",
}


@schemathesis.hook
def before_call(ctx, case, kwargs):
    """Sets valid session tokens and a new idempotency key, so valid requests reach the store."""
    if not case.meta.generation.mode.is_positive:
        return
    for name in list(case.headers):
        if name.startswith("dayfly-") and name not in ("dayfly-fresh", "dayfly-retry"):
            case.headers[name] = CONTEXT_OF_AN_EMPTY_READ
        elif name == "idempotency-key":
            case.headers[name] = str(uuid.uuid4())


@schemathesis.hook
def filter_failure(ctx, failure, case, response):
    """Ignores status failures for the errors in EXPECTED. Their format is still checked."""
    is_about_status = type(failure).__name__ in ("RejectedPositiveData", "ServerError")
    pattern = EXPECTED.get(response.status_code)
    # On this path, the schema cannot tie the operation to the type.
    if case.path == "/v1/data/{type}" and response.status_code == 422:
        pattern += "|wrong_operation|bad_value"
    # A dry run reports that the bytes which the request itself declares would not fit.
    if "earlier_bytes" in (case.query or {}) and response.status_code == 507:
        pattern = "store_full"
    return not (is_about_status and pattern and re.search(pattern, response.text))
